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
	// Every lookEvery a mirror notes the time that is lookAhead away. A value that lasts beyond that is
	// read without a look at the clock, which would cost more than the rest of the read.
	lookEvery, lookAhead = 500 * time.Millisecond, 2 * time.Second
	// skewAllowed is how far the clock of this process may be ahead of the cluster's and still judge expiry.
	skewAllowed = time.Second
	// staleFor is the age from which a stale mirror counts as failed, whatever the cause.
	staleFor = time.Minute
	// mostWarnings is how many bad values of a mirror are in the log at a time, since a whole group may be bad.
	mostWarnings = 10
	// never is the end of a value that does not expire.
	never = time.Duration(math.MaxInt64)
)

// A Mirror is a group as a map in this process, which a watch keeps fresh. Each value is decoded once,
// and shared by all who read it: do not modify what it points to. A Mirror is for concurrent use.
type Mirror[T any] struct {
	entries atomic.Pointer[table[T]] // only follow changes it
	began   time.Time
	clock   *clock       // since began; soon, asOf and the ends of values are by it
	soon    atomic.Int64 // a time that has not come yet
	asOf    atomic.Pointer[time.Duration]
	stop    context.CancelCauseFunc
	whole   chan struct{} // closed at the first CaughtUp
	ended   chan struct{} // closed when follow has returned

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

func (m *Mirror[T]) shows(e *entry[T]) bool {
	return e.expires > time.Duration(m.soon.Load()) || !m.passed(e.expires)
}

// passed reports whether the end of a value has come. It has not if the watch has vouched for the value
// well after that: the clock of this process is wrong then, and the watch tells when it is over.
func (m *Mirror[T]) passed(expires time.Duration) bool {
	asOf := m.asOf.Load()
	return m.clock.now() >= expires && (asOf == nil || *asOf-skewAllowed < expires)
}

// keepTime moves soon on until ctx ends. From then on each read of a value that expires looks at the clock.
func (m *Mirror[T]) keepTime(ctx context.Context) {
	for {
		m.soon.Store(int64(m.clock.now() + lookAhead))
		if run.Pause(ctx, lookEvery) != nil {
			m.soon.Store(int64(never - 1))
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
	go m.follow(life, New(kv, codec), group)
	select {
	case <-m.whole:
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
	m := &Mirror[T]{began: run.Now(), whole: make(chan struct{}), ended: make(chan struct{})}
	m.clock = newClock(m.began)
	m.soon.Store(int64(lookAhead))
	m.entries.Store(newTable[T]())
	m.mu.bad = map[string]error{}
	return m
}

// Get gives the value with a name, unless there is none or it has expired. It makes no call, and
// takes no lock. Right after the process has stood still for seconds, it may for a moment give a value
// that has expired meanwhile.
func (m *Mirror[T]) Get(name string) (value T, ok bool) {
	if e := m.entries.Load().get(name); e != nil && m.shows(e) {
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
			if e != nil && m.shows(e) && !yield(name, e.value) {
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
	if stale := m.mu.stale; failed == nil && stale != nil && (!kvstore.Retryable(stale) || m.Age() >= staleFor) {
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

// follow watches, and does so again after an error that passes.
func (m *Mirror[T]) follow(ctx context.Context, values *Values[T], group kvstore.Group) {
	defer close(m.ended)
	var keeper sync.WaitGroup
	keeper.Go(func() { m.keepTime(ctx) })
	defer keeper.Wait()
	defer m.stop(nil)
	for {
		err := m.apply(values.Watch(ctx, group, kvstore.Heartbeat))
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

// apply takes the events of one watch, and gives the error that has ended it.
func (m *Mirror[T]) apply(events iter.Seq2[Event[T], error]) error {
	untold := m.names() // what an earlier watch has left, until this one has told all there is
	for e, err := range events {
		switch {
		case e.Kind == kvstore.Stored:
			if len(untold) > 0 {
				delete(untold, e.Name())
			}
			if err != nil {
				m.warn(&e)
			}
			m.store(&e, err)
		case err != nil:
			return err
		case e.Kind == kvstore.Deleted, e.Kind == kvstore.Expired:
			m.remove(e.Name())
		case e.Kind == kvstore.Stale:
			m.setStale(e.Cause)
		case e.Kind == kvstore.CaughtUp:
			for name := range untold {
				m.remove(name)
			}
			untold = nil
			m.setFailed(nil)
			m.setStale(nil)
			m.prove(e.AsOf)
		}
	}
	return errors.New("typed: the watch has ended without an error")
}

// prove takes in the time of a CaughtUp. One from before a sleep would seem recent, so the next one counts.
func (m *Mirror[T]) prove(asOf time.Time) {
	at, ok := m.clock.at(asOf.Sub(m.began))
	if !ok {
		return
	}
	if m.asOf.Swap(&at) == nil {
		m.entries.Load().shared = true
		close(m.whole)
	}
}

// warn logs a value that has turned bad, since readers just see an old value or none. It leaves the
// codec's error out, which may quote the value.
func (m *Mirror[T]) warn(e *Event[T]) {
	m.mu.Lock()
	known := m.mu.bad[e.Name()] != nil
	others := len(m.mu.bad)
	m.mu.Unlock()
	if known || others >= mostWarnings {
		return
	}
	trouble := "cannot decode a value"
	if e.Conflicted() {
		trouble = "cannot choose among concurrent values"
	}
	slog.Warn("typed: a mirror "+trouble+", and keeps the last good one if it has any; Mirror.Err tells more",
		"key", kvstore.QuoteKey(e.Key), "type", reflect.TypeFor[T]().String())
}

// store takes a value, or else why it is bad. The last good one then stays as long as the bad one does.
func (m *Mirror[T]) store(e *Event[T], bad error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	name := e.Name()
	next := &entry[T]{value: e.Value, expires: never}
	if !e.Expires.IsZero() {
		now := m.clock.now()
		next.expires = now + min(e.Expires.Sub(run.Now()), never-now)
	}
	delete(m.mu.bad, name)
	if bad != nil {
		m.mu.bad[name] = bad
		last, ok := m.Get(name)
		if !ok {
			return
		}
		next.value = last
	}
	m.entries.Load().set(name, next)
}

func (m *Mirror[T]) remove(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.bad, name)
	m.entries.Store(m.entries.Load().without(name))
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

// names are all that the mirror knows of, with a good value or a bad one.
func (m *Mirror[T]) names() map[string]bool {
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
