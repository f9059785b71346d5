package kvstore

import (
	"context"
	"fmt"
	"iter"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/watch"
	"example.com/kvstore/internal/wire"
)

// A Watcher follows keys: a DB, a client, or a node of kvtest.
type Watcher interface {
	Watch(ctx context.Context, opts ...WatchOption) iter.Seq2[Event, error]
}

// A WatchOption is an option of Watch. The set is closed.
type WatchOption interface{ watchOption() }

type (
	keyOption       string
	heartbeatOption uint8
)

// Key lets a Watch follow one key.
func Key(key string) WatchOption { return keyOption(key) }

// Heartbeat has a Watch repeat CaughtUp every second, each time with a later AsOf.
const Heartbeat heartbeatOption = 1

// A WatchCursor sums up all that a watch has told, up to one of its events. As an option it lets
// another watch of the same keys go on from there, at any node and any time: if they have changed
// since, that watch begins with Reset. The zero WatchCursor has been told nothing.
type WatchCursor string

func (keyOption) watchOption()       {}
func (heartbeatOption) watchOption() {}
func (WatchCursor) watchOption()     {}
func (Consistency) watchOption()     {}
func (Group) watchOption()           {}
func (prefixOption) watchOption()    {}
func (Cursor) watchOption()          {} // as it is a ScanOption; Watch refuses it
func (detailOption) watchOption()    {} // likewise

// An EventKind says what an Event tells.
type EventKind uint8

const (
	// Stored: the key has this value now.
	Stored = EventKind(watch.Stored)
	// Deleted and Expired: the key, whose value was told before, has none now.
	Deleted = EventKind(watch.Deleted)
	Expired = EventKind(watch.Expired)
	// CaughtUp: the events so far reflect every write that was acknowledged before AsOf.
	CaughtUp = EventKind(watch.CaughtUp)
	// Stale: there has been no such proof for 3 s. The watch keeps trying, and tells CaughtUp when
	// it has one again.
	Stale = EventKind(watch.Stale)
	// Reset: forget all that the WatchCursor stood for; the whole state follows. It comes only to
	// a watch that was given one, before any key.
	Reset = EventKind(watch.Reset)
)

// String is the kind's name over HTTP and in kvctl.
func (k EventKind) String() string {
	if k < Stored || k > Reset {
		return fmt.Sprintf("kind %d", uint8(k))
	}
	return [...]string{"stored", "deleted", "expired", "caught_up", "stale", "reset"}[k-Stored]
}

// An Event is one step of a Watch.
type Event struct {
	Kind EventKind
	// Item is that of Stored, Deleted and Expired. Its Value is the caller's own.
	Item
	// AsOf is the time of CaughtUp, and with Stale the last one that was proven, if any. It is by
	// the monotonic clock of this process, so time.Since tells its age.
	AsOf time.Time
	// Cause is why the watch is Stale.
	Cause error
	// Position is what Cursor gives.
	Position WatchCursor
}

// Cursor lets another watch go on behind this event.
func (e Event) Cursor() WatchCursor { return e.Position }

// String tells of the event without a value.
func (e Event) String() string {
	switch e.Kind {
	case Stored, Deleted, Expired:
		return fmt.Sprintf("%v %s", e.Kind, QuoteKey(e.Key))
	case Stale:
		return fmt.Sprintf("%v: %v", e.Kind, e.Cause)
	}
	return e.Kind.String()
}

// Watch follows a Key, a Group, the keys with a Prefix, or else all keys. It tells their present
// values, then CaughtUp, then their changes:
//
//	for e, err := range db.Watch(ctx, kvstore.Group("flags")) {
//		if err != nil {
//			return err
//		}
//		switch e.Kind {
//		case kvstore.Stored:
//			flags[e.Name()] = e.Value
//		case kvstore.Deleted, kvstore.Expired:
//			delete(flags, e.Name())
//		}
//	}
//
// It follows states, and is no log: of fast changes some may be skipped, the last never. There is
// no order between keys. Each state is what a read gives, at Quorum unless opts or Options.Read
// name LocalQuorum or more. So it never goes back, and a later Get at that level shows it or a
// newer one. But it judges expiry by this node's clock: a node whose clock is behind may still show
// the value, and a renewal that was under way may bring it back. Weaker levels in opts are ErrInvalid.
//
// The loop may be as slow as it likes. Dead owners, cuts and moves do not end it: see Stale. It
// ends with an error when ctx does, with ErrClosed, or with ErrOverloaded if the keys do not fit
// into Options.WatchBytes. A Prefix, unlike a Group, has every owner read all its keys at first.
func (db *DB) Watch(ctx context.Context, opts ...WatchOption) iter.Seq2[Event, error] {
	call, err := CallOf(opts)
	return func(yield func(Event, error) bool) {
		if err != nil {
			yield(Event{}, err)
		} else if err := db.runWatch(ctx, &call, yield); err != nil {
			yield(Event{}, db.toPublicError(err))
		}
	}
}

// runWatch tells events until yield returns false, or else an error ends the watch.
func (db *DB) runWatch(ctx context.Context, call *Call, yield func(Event, error) bool) error {
	if ctx == nil {
		return errNoContext
	}
	filter, err := watch.FilterOf(call.Key, call.Prefix, string(call.Cursor))
	if err != nil {
		return err
	}
	teller, err := watch.NewTeller[watch.Read](filter, string(call.WatchCursor))
	if err != nil {
		return err
	}
	woken := run.NewSignal()
	w, err := db.startWatcher(filter, call.Level, call.Heartbeat, woken.Set)
	if err != nil {
		return err
	}
	defer w.Close()
	tell := func(e watch.Event[watch.Read]) bool {
		event := Event{Kind: EventKind(e.Kind), AsOf: e.AsOf, Position: WatchCursor(e.Cursor)}
		if e.Cause != nil {
			event.Cause = db.toPublicError(e.Cause)
		}
		if e.State != nil {
			event.Item = db.watchedItem(e.State.Key, e.State.Value)
		}
		return yield(event, nil)
	}
	for {
		news, err := w.Await(ctx, woken)
		if err != nil || !teller.Tell(news, tell) {
			return err
		}
	}
}

// startWatcher begins a watch of this process or of a client.
func (db *DB) startWatcher(filter wire.Filter, level Consistency, heartbeat bool, wake func()) (*watch.Watcher, error) {
	if !filter.Prefix {
		if err := db.checkKey(filter.Key); err != nil {
			return nil, err
		}
	}
	reads, err := watch.LevelOf(coord.Level(level), coord.Level(db.opts.Read), db.opts.N)
	if err != nil {
		return nil, err
	}
	if len(filter.Key) > db.opts.MaxKeyBytes {
		return nil, errs.Invalidf("a group or prefix of %d bytes; no key has more than %d", len(filter.Key), db.opts.MaxKeyBytes)
	}
	return db.watches.Watch(filter, reads, heartbeat, wake), nil
}

// watchedItem makes the item of what a watch has read, with a value of its own.
func (db *DB) watchedItem(key string, r watch.Read) Item {
	r.Record.Value = append([]byte{}, r.Record.Value...)
	it, _ := db.opts.Conflicts.itemFromRecord(key, r.Record, func() time.Time { return r.At }) // the read has decoded it
	return it
}

func (s clientHandler) Watch(begin wire.Step, wake func()) (*watch.Watcher, error) {
	return s.db.startWatcher(begin.Filter, Consistency(begin.Level), begin.Heartbeat, wake)
}

func (s clientHandler) Watched(state *watch.State[watch.Read]) wire.Item {
	it := s.db.watchedItem(state.Key, state.Value)
	sent := it.toWire()
	sent.Key = state.Key
	return sent
}
