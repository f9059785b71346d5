package typed

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"math"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

const (
	// retryAfter is the pause before a mirror asks again a node that had no room for its watch.
	retryAfter = 5 * time.Second
	// Every clockPollInterval a mirror notes the time that is expiryLookahead away. A value that lasts beyond that is
	// read without a look at the clock, which would cost more than the rest of the read.
	clockPollInterval, expiryLookahead = 500 * time.Millisecond, 2 * time.Second
	// maxClockSkew is how far the clock of this process may be ahead of the cluster's and still judge expiry.
	maxClockSkew = time.Second
	// maxStaleAge is the age from which a stale mirror counts as failed, whatever the cause.
	maxStaleAge = time.Minute
	// maxWarnings is how many bad values of a mirror are in the log at a time, since a whole group may be bad.
	maxWarnings = 10
	// never is the end of a value that does not expire.
	never = time.Duration(math.MaxInt64)
)

// A Mirror is a group as a map in this process, which a watch keeps fresh. Each value is decoded once,
// and shared by all who read it: do not modify what it points to. A Mirror is for concurrent use.
type Mirror[T any] struct {
	entries    atomic.Pointer[table[T]] // only follow changes it
	began      time.Time
	clock      *clock       // since began; soon, asOf and the ends of values are by it
	nearFuture atomic.Int64 // a time that has not come yet
	asOf       atomic.Pointer[time.Duration]
	stop       context.CancelCauseFunc
	loaded     chan struct{} // closed at the first CaughtUp
	ended      chan struct{} // closed when follow has returned

	mu struct {
		sync.Mutex
		bad    map[string]error // by name: why the present value is not the entry's
		failed error            // why there is no watch
		stale  error            // the cause of the last Stale, until the watch has caught up
	}
}

type entry[T any] struct {
	value   T
	expires time.Duration // by the mirror's clock
}

func (m *Mirror[T]) isLive(e *entry[T]) bool {
	return e.expires > time.Duration(m.nearFuture.Load()) || !m.hasExpired(e.expires)
}

// hasExpired reports whether the end of a value has come. It has not if the watch has vouched for the value
// well after that: the clock of this process is wrong then, and the watch tells when it is over.
func (m *Mirror[T]) hasExpired(expires time.Duration) bool {
	asOf := m.asOf.Load()
	return m.clock.now() >= expires && (asOf == nil || *asOf-maxClockSkew < expires)
}

// pollClock moves soon on until ctx ends. From then on each read of a value that expires looks at the clock.
func (m *Mirror[T]) pollClock(ctx context.Context) {
	for {
		m.nearFuture.Store(int64(m.clock.now() + expiryLookahead))
		if run.Pause(ctx, clockPollInterval) != nil {
			m.nearFuture.Store(int64(never - 1))
			return
		}
	}
}

// NewMirror returns when the mirror has the whole group. A nil codec is JSON. kv must be a
// kvstore.Watcher.
//
// ctx bounds that wait only. The mirror goes on until it is closed, or kv is.
//
// A value that does not decode is no error here, so that one bad write cannot keep a service from starting.
// The mirror warns of it in slog.Default, and Err tells why it is bad.
func NewMirror[T any](ctx context.Context, kv kvstore.KV, codec Codec[T], group kvstore.Group) (*Mirror[T], error) {
	if ctx == nil {
		return nil, fmt.Errorf("%w: nil context", kvstore.ErrInvalid)
	}
	m := newMirror[T]()
	life, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	m.stop = stop
	go m.watchLoop(life, New(kv, codec), group)
	select {
	case <-m.loaded:
		return m, nil
	case <-m.ended:
	case <-ctx.Done():
		stop(fmt.Errorf("waiting for group %q: %w", string(group), run.Ended(ctx)))
	}
	m.Close()
	if m.mu.stale != nil {
		return nil, fmt.Errorf("%w: %v", m.mu.failed, m.mu.stale)
	}
	return nil, m.mu.failed
}

func newMirror[T any]() *Mirror[T] {
	m := &Mirror[T]{began: run.Now(), loaded: make(chan struct{}), ended: make(chan struct{})}
	m.clock = newClock(m.began)
	m.nearFuture.Store(int64(expiryLookahead))
	m.entries.Store(newTable[T]())
	m.mu.bad = map[string]error{}
	return m
}

// Get gives the value with a name, unless there is none or it has expired. It makes no call, and
// takes no lock. Right after the process has stood still for seconds, it may for a moment give a value
// that has expired meanwhile.
func (m *Mirror[T]) Get(name string) (value T, ok bool) {
	if e := m.entries.Load().get(name); e != nil && m.isLive(e) {
		return e.value, true
	}
	return value, false
}

// All gives the names and their values, in no order. It is no snapshot: changes go on meanwhile.
func (m *Mirror[T]) All() iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		walked := m.entries.Load()
		for name, e := range walked.all {
			if current := m.entries.Load(); current != walked { // which no longer changes then
				e = current.get(name)
			}
			if e != nil && m.isLive(e) && !yield(name, e.value) {
				return
			}
		}
	}
}

// Age tells how fresh the mirror is: it reflects every write at Quorum that was acknowledged longer
// ago. Without faults that is under two seconds. Cut off, it keeps its last state while Age grows.
// Time for which the machine has slept counts too.
func (m *Mirror[T]) Age() time.Duration { return m.clock.now() - *m.asOf.Load() }

// Err tells why the mirror has stopped, such as kvstore.ErrClosed. It also tells why the mirror is stale, if
// that has lasted for a minute or is not kvstore.Retryable, as when a client's cluster was restored from a
// backup. The mirror keeps trying then, and Err is nil again if it catches up.
//
// Err also tells of values that do not decode or have a conflict. Their names keep their last good value, if
// they had one. It is nil again when they were replaced or deleted.
func (m *Mirror[T]) Err() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	failed := m.mu.failed
	if stale := m.mu.stale; failed == nil && stale != nil && (!kvstore.Retryable(stale) || m.Age() >= maxStaleAge) {
		failed = fmt.Errorf("typed: the mirror is %v old: %w", m.Age().Round(time.Second), stale)
	}
	if len(m.mu.bad) == 0 {
		return failed
	}
	first := m.mu.bad[slices.Min(slices.Collect(maps.Keys(m.mu.bad)))]
	if more := len(m.mu.bad) - 1; more > 0 {
		first = fmt.Errorf("%w; and %d more", first, more)
	}
	return errors.Join(failed, first)
}

// Close ends the watch, and waits for that. The last state can still be read. The error is nil.
func (m *Mirror[T]) Close() error {
	m.stop(kvstore.ErrClosed)
	<-m.ended
	return nil
}

// watchLoop watches, and does so again after an error that passes.
func (m *Mirror[T]) watchLoop(ctx context.Context, values *Values[T], group kvstore.Group) {
	defer close(m.ended)
	var keeper sync.WaitGroup
	keeper.Go(func() { m.pollClock(ctx) })
	defer keeper.Wait()
	defer m.stop(nil)
	for {
		err := m.applyEvents(values.Watch(ctx, group, kvstore.Heartbeat))
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		m.setFailed(err)
		if ctx.Err() != nil || m.asOf.Load() == nil || !kvstore.Retryable(err) {
			return
		}
		_ = run.Pause(ctx, retryAfter) // if ctx ends, so does the next watch
	}
}

// applyEvents takes the events of one watch, and gives the error that has ended it.
func (m *Mirror[T]) applyEvents(events iter.Seq2[Event[T], error]) error {
	unconfirmed := m.knownNames() // what an earlier watch has left, until this one has told all there is
	for e, err := range events {
		switch {
		case e.Kind == kvstore.Stored:
			if len(unconfirmed) > 0 {
				delete(unconfirmed, e.Name())
			}
			if err != nil {
				m.warnOfBadValue(&e)
			}
			m.storeEntry(&e, err)
		case err != nil:
			return err
		case e.Kind == kvstore.Deleted, e.Kind == kvstore.Expired:
			m.removeEntry(e.Name())
		case e.Kind == kvstore.Stale:
			m.setStale(e.Cause)
		case e.Kind == kvstore.CaughtUp:
			for name := range unconfirmed {
				m.removeEntry(name)
			}
			unconfirmed = nil
			m.setFailed(nil)
			m.setStale(nil)
			m.noteCaughtUp(e.AsOf)
		}
	}
	return errors.New("typed: the watch has ended without an error")
}

// noteCaughtUp takes in the time of a CaughtUp. One from before a sleep would seem recent, so the next one counts.
func (m *Mirror[T]) noteCaughtUp(asOf time.Time) {
	at, ok := m.clock.fromMonotonic(asOf.Sub(m.began))
	if !ok {
		return
	}
	if m.asOf.Swap(&at) == nil {
		m.entries.Load().shared = true
		close(m.loaded)
	}
}

// warnOfBadValue logs a value that has turned bad, since readers just see an old value or none. It leaves the
// codec's error out, which may quote the value.
func (m *Mirror[T]) warnOfBadValue(e *Event[T]) {
	m.mu.Lock()
	known := m.mu.bad[e.Name()] != nil
	others := len(m.mu.bad)
	m.mu.Unlock()
	if known || others >= maxWarnings {
		return
	}
	trouble := "cannot decode a value"
	if e.Conflicted() {
		trouble = "cannot choose among concurrent values"
	}
	slog.Warn("typed: a mirror "+trouble+", and keeps the last good one if it has any; Mirror.Err tells more",
		"key", kvstore.QuoteKey(e.Key), "type", reflect.TypeFor[T]().String())
}

// storeEntry takes a value, or else why it is bad. The last good one then stays as long as the bad one does.
func (m *Mirror[T]) storeEntry(e *Event[T], decodeErr error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := e.Name()
	next := &entry[T]{value: e.Value, expires: never}
	if !e.Expires.IsZero() {
		now := m.clock.now()
		next.expires = now + min(e.Expires.Sub(run.Now()), never-now)
	}
	delete(m.mu.bad, name)
	if decodeErr != nil {
		m.mu.bad[name] = decodeErr
		last, ok := m.Get(name)
		if !ok {
			return
		}
		next.value = last
	}
	m.entries.Load().set(name, next)
}

func (m *Mirror[T]) removeEntry(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.bad, name)
	m.entries.Store(m.entries.Load().removeAndCompact(name))
}

func (m *Mirror[T]) setFailed(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.failed = err
}

func (m *Mirror[T]) setStale(cause error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.stale = cause
}

// knownNames are all that the mirror knows of, with a good value or a bad one.
func (m *Mirror[T]) knownNames() map[string]bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	names := map[string]bool{}
	for name := range m.mu.bad {
		names[name] = true
	}
	for name := range m.entries.Load().all {
		names[name] = true
	}
	return names
}
