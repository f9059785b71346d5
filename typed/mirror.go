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
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

const (
	// retryAfter is the pause before a mirror restarts its watch after a retryable error, such as an overloaded
	// node.
	retryAfter = 5 * time.Second
	// clockPollInterval is how often a mirror refreshes the cached time that reads use to check for expiry.
	clockPollInterval = 500 * time.Millisecond
	// expiryLookahead is added to a mirror's cached time, so that it stays ahead of the real time between
	// refreshes.
	expiryLookahead = 2 * time.Second
	// maxClockSkew is how far the local clock may be ahead of the cluster's and still be trusted to expire values.
	maxClockSkew = time.Second
	// maxStaleAge is how far a mirror may fall behind because of a retryable error before Mirror.Err returns that
	// error.
	maxStaleAge = time.Minute
	// maxWarnings limits how many undecodable or conflicting values a mirror logs, since every value in a group may
	// be affected.
	maxWarnings = 10
	// never is the expiry time of a value without a TTL.
	never = time.Duration(math.MaxInt64)
)

// A Mirror is an in-memory copy of a group, which a watch keeps up to date. Each value is decoded once and shared
// by all readers, so do not modify anything that it points to. A Mirror is safe for concurrent use.
type Mirror[T any] struct {
	entries atomic.Pointer[mirrorTable[T]] // modified only by watchLoop
	began   time.Time
	// clock measures the time since the mirror was created. The mirror stores points in time as readings of this
	// clock.
	clock *clock
	// clockUpperBound is a cached time that is kept slightly ahead of the clock. A value with a later expiry time
	// is still live, so Get need not read the clock, which would cost more than the lookup itself.
	clockUpperBound atomic.Int64
	// asOf is the time up to which the mirror is known to reflect all writes. It is nil until the group is loaded.
	asOf   atomic.Pointer[time.Duration]
	stop   context.CancelCauseFunc
	loaded chan struct{} // closed once the initial load is complete
	ended  chan struct{} // closed when watchLoop has returned
	group  kvstore.Group
	// hasWarned is true from a logged failure until the mirror has caught up again. Only watchLoop uses it.
	hasWarned bool

	mu struct {
		sync.Mutex
		// bad contains an error for each name whose current value cannot be decoded or has a conflict.
		bad map[string]error
		// failed is the error that ended the last watch. It is cleared when a new watch has caught up.
		failed error
		// stale is the reason why the watch has fallen behind, or nil once it has caught up.
		stale error
	}
}

type entry[T any] struct {
	value   T
	expires time.Duration // relative to the mirror's creation
}

func (m *Mirror[T]) isUnexpired(e *entry[T]) bool {
	return e.expires > time.Duration(m.clockUpperBound.Load()) || !m.hasExpired(e.expires)
}

// hasExpired reports whether a value's expiry time has passed.
//
// The watch should report an expiry within maxClockSkew. If the mirror has caught up beyond that point and still
// has the value, the local clock is assumed to be fast. The value then stays live until the watch reports its
// expiry.
func (m *Mirror[T]) hasExpired(expires time.Duration) bool {
	asOf := m.asOf.Load()
	return m.clock.now() >= expires && (asOf == nil || *asOf-maxClockSkew < expires)
}

// keepCachedTimeFresh periodically refreshes the cached time that reads use to check for expiry. When ctx ends, it disables
// the cache, and reads fall back to the real clock.
func (m *Mirror[T]) keepCachedTimeFresh(ctx context.Context) {
	for {
		m.clockUpperBound.Store(int64(m.clock.now() + expiryLookahead))
		if run.Pause(ctx, clockPollInterval) != nil {
			m.clockUpperBound.Store(int64(never - 1))
			return
		}
	}
}

// NewMirror starts a mirror of a group, and returns once the whole group is loaded. A nil codec means JSON. kv must
// be a kvstore.Watcher.
//
// ctx limits only the initial load. The mirror keeps running until it or kv is closed.
//
// A value that cannot be decoded does not make NewMirror fail, so that one bad write cannot keep a service from
// starting. The mirror logs a warning to slog.Default, and Err returns the cause. It also logs once when its watch
// fails, as when the group has outgrown kvstore.Options.WatchBytes.
func NewMirror[T any](ctx context.Context, kv kvstore.KV, codec Codec[T], group kvstore.Group) (*Mirror[T], error) {
	if ctx == nil {
		return nil, fmt.Errorf("%w: nil context", kvstore.ErrInvalid)
	}
	m := newMirror[T]()
	life, stop := context.WithCancelCause(context.WithoutCancel(ctx))
	m.stop = stop
	m.group = kvstore.Group(strings.Clone(string(group)))
	values := New(kv, codec)
	values.codec = recoveringCodec[T]{values.codec}
	go m.watchLoop(life, values)
	select {
	case <-m.loaded:
		return m, nil
	case <-m.ended:
	case <-ctx.Done():
		stop(fmt.Errorf("waiting for group %q: %w", string(group), run.TranslateContextErr(ctx)))
	}
	m.Close()
	if m.mu.stale != nil {
		return nil, fmt.Errorf("%w: %v", m.mu.failed, m.mu.stale)
	}
	return nil, m.mu.failed
}

// A recoveringCodec turns a panic in Decode into an error. A mirror decodes on its own goroutine, where one bad value
// would otherwise end every process that mirrors it.
type recoveringCodec[T any] struct{ Codec[T] }

func (c recoveringCodec[T]) Decode(b []byte) (value T, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the codec panicked: %v", p)
		}
	}()
	return c.Codec.Decode(b)
}

func newMirror[T any]() *Mirror[T] {
	m := &Mirror[T]{began: time.Now(), loaded: make(chan struct{}), ended: make(chan struct{})}
	m.clock = newClock(m.began)
	m.clockUpperBound.Store(int64(expiryLookahead))
	m.entries.Store(newMirrorTable[T]())
	m.mu.bad = map[string]error{}
	return m
}

// Get returns the value with the given name. ok is false if there is none or it has expired. Get makes no call to
// the store and takes no lock. Right after the process has been paused for seconds, Get may briefly return a value
// that expired during the pause.
func (m *Mirror[T]) Get(name string) (value T, ok bool) {
	if e := m.entries.Load().get(name); e != nil && m.isUnexpired(e) {
		return e.value, true
	}
	return value, false
}

// All iterates over the names and their values in no particular order. It is not a snapshot, so it may reflect
// changes made during the iteration.
func (m *Mirror[T]) All() iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		walked := m.entries.Load()
		for name, e := range walked.all {
			if current := m.entries.Load(); current != walked {
				// The table has been replaced, and the old one no longer receives updates.
				e = current.get(name)
			}
			if e != nil && m.isUnexpired(e) && !yield(name, e.value) {
				return
			}
		}
	}
}

// Age returns how far the mirror may be behind: it reflects every Quorum write that was acknowledged longer ago
// than that. On a healthy cluster the age is under two seconds. A disconnected mirror keeps its last state while
// its age grows. Time during which the machine was suspended counts too.
func (m *Mirror[T]) Age() time.Duration { return m.clock.now() - *m.asOf.Load() }

// Err returns nil if the mirror is healthy. Otherwise it returns the cause of these problems:
//   - The mirror has stopped, for example with kvstore.ErrClosed.
//   - The mirror has been stale for a minute, or is stale because of an error that is not kvstore.Retryable, as
//     when a client's cluster was restored from a backup. It keeps retrying, and the error clears once it catches
//     up.
//   - A value cannot be decoded or has a conflict. Until that value is replaced or deleted, Get returns the last
//     good value, if there was one.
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

// Close stops the watch and waits for it to end. The last state can still be read. Close always returns nil.
func (m *Mirror[T]) Close() error {
	m.stop(kvstore.ErrClosed)
	<-m.ended
	return nil
}

// watchLoop watches the group. Once the group has been loaded, it restarts the watch after retryable errors.
func (m *Mirror[T]) watchLoop(ctx context.Context, values *Values[T]) {
	defer close(m.ended)
	var keeper sync.WaitGroup
	keeper.Go(func() { m.keepCachedTimeFresh(ctx) })
	defer keeper.Wait()
	defer m.stop(nil)
	for {
		err := m.applyEvents(values.Watch(ctx, m.group, kvstore.Heartbeat))
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		m.setFailed(err)
		m.warnOfFailure(err)
		// A merge function that panics ends the watch with ErrWrongType, but only until the key is corrected.
		mayRecover := kvstore.Retryable(err) || errors.Is(err, kvstore.ErrWrongType)
		if ctx.Err() != nil || m.asOf.Load() == nil || !mayRecover {
			return
		}
		_ = run.Pause(ctx, retryAfter) // a cancelled ctx is detected in the next iteration
	}
}

// applyEvents applies the events of one watch to the mirror, and returns the error that ended the watch.
func (m *Mirror[T]) applyEvents(events iter.Seq2[Event[T], error]) error {
	// A new watch does not report keys that were deleted before it began. To find those, track which of the
	// mirror's names are missing from the watch's initial snapshot.
	unconfirmed := m.knownKeyNames()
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
			if e.Cause != nil && !kvstore.Retryable(e.Cause) {
				m.warnOfFailure(e.Cause)
			}
		case e.Kind == kvstore.CaughtUp:
			for name := range unconfirmed {
				m.removeEntry(name)
			}
			unconfirmed = nil
			m.setFailed(nil)
			m.setStale(nil)
			m.hasWarned = false
			m.markCaughtUp(e.AsOf)
		}
	}
	return errors.New("typed: the watch ended without an error")
}

// markCaughtUp records that the mirror reflects all writes up to asOf. It does nothing if the machine may have been
// suspended since then. The monotonic clock stops during a suspension, so asOf would seem more recent than it is.
func (m *Mirror[T]) markCaughtUp(asOf time.Time) {
	at, ok := m.clock.fromMonotonic(asOf.Sub(m.began))
	if !ok {
		return
	}
	previous := m.asOf.Swap(&at)
	if previous == nil {
		m.entries.Load().shared = true
		close(m.loaded)
	}
}

// warnOfFailure logs that the mirror no longer follows its group, since readers just see old values.
func (m *Mirror[T]) warnOfFailure(err error) {
	// Until the group is loaded, NewMirror returns the error.
	isLoaded := m.asOf.Load() != nil
	if !isLoaded || m.hasWarned || errors.Is(err, kvstore.ErrClosed) {
		return
	}
	m.hasWarned = true
	if errors.Is(err, kvstore.ErrWrongType) {
		// The panic's text may quote a value.
		err = errors.New("the merge function panicked; Mirror.Err has the details")
	}
	slog.Warn("typed: a mirror has failed, and keeps its last values", "group", string(m.group), "err", err)
}

// warnOfBadValue logs that a value cannot be decoded or has a conflict. The problem could otherwise go unnoticed,
// because readers just see an old value or none. The warning omits the codec's error, which may quote the value.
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
	slog.Warn("typed: a mirror "+trouble+", and keeps the last good one if it has any; Mirror.Err has the details",
		"key", kvstore.QuoteKey(e.Key), "type", reflect.TypeFor[T]().String())
}

// storeEntry stores the event's value and expiry time. If the value could not be decoded, it records decodeErr,
// keeps the previous value, and updates only the expiry time.
func (m *Mirror[T]) storeEntry(e *Event[T], decodeErr error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := e.Name()
	next := &entry[T]{value: e.Value, expires: never}
	if !e.Expires.IsZero() {
		now := m.clock.now()
		next.expires = now + min(time.Until(e.Expires), never-now)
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

// knownKeyNames returns all names in the mirror, including those whose value cannot be decoded or has a conflict.
func (m *Mirror[T]) knownKeyNames() map[string]bool {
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
