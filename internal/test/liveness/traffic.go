//go:build system || invariants

package liveness

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
)

const (
	// callTimeout exceeds the default MaxRequest, so that it only ends calls that have no limit of their own.
	callTimeout = 11 * time.Second
	// probeInterval is how often each node is asked whether it is ready.
	probeInterval = time.Second + 13*time.Nanosecond
)

// An entrance is a place where calls arrive: a node, or a client.
type entrance struct {
	name  string
	node  *kvstore.DB // nil for a client
	calls []Call
	// isReady holds the result of the node's last readiness probe. A client is always ready.
	isReady atomic.Bool

	mu      sync.Mutex
	results []*result
}

// A result describes one call. The entrance's lock guards it.
type result struct {
	call     string
	began    time.Duration
	wasReady bool
	hasEnded bool
	took     time.Duration
	err      error
}

func (r *result) isBad() bool { return !r.hasEnded || r.err != nil || r.took > slowCall }

// traffic makes calls at all entrances at a steady rate, whether or not earlier calls have ended.
type traffic struct {
	world     *world
	entrances []*entrance
	// interval is the time between two calls at one entrance, in nanoseconds.
	interval atomic.Int64
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

func startTraffic(w *world, entrances []*entrance, interval time.Duration) *traffic {
	ctx, cancel := context.WithCancel(context.Background())
	t := &traffic{world: w, entrances: entrances, cancel: cancel}
	t.interval.Store(int64(interval))
	for _, e := range entrances {
		e.isReady.Store(true)
		if e.node != nil {
			t.running.Go(func() { e.probeUntilDone(ctx) })
		}
	}
	t.running.Go(func() { t.callUntilDone(ctx) })
	return t
}

// stop waits for the calls in progress, and starts no more.
func (t *traffic) stop() {
	t.cancel()
	t.running.Wait()
}

func (t *traffic) callUntilDone(ctx context.Context) {
	for round := 0; ctx.Err() == nil; round++ {
		for i, e := range t.entrances {
			time.Sleep(time.Duration(t.interval.Load()) / time.Duration(len(t.entrances)))
			t.running.Go(func() { e.makeCall(t.world, e.calls[(round+i)%len(e.calls)]) })
		}
	}
}

func (e *entrance) probeUntilDone(ctx context.Context) {
	for ctx.Err() == nil {
		e.isReady.Store(e.node.Health(ctx) == nil)
		time.Sleep(probeInterval)
	}
}

func (e *entrance) makeCall(w *world, call Call) {
	r := &result{call: call.Name, began: w.Now(), wasReady: e.isReady.Load()}
	e.mu.Lock()
	e.results = append(e.results, r)
	e.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	err := call.Make(ctx, w.ledger)
	if errors.Is(err, errWrongAnswer) {
		w.T.Errorf("BROKEN answers: a %s at %s, at %v: %v", call.Name, e.name, r.began, err)
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	r.hasEnded = true
	r.took = w.Now() - r.began
	r.err = err
}

// A tally counts the calls of one entrance in a span of time.
type tally struct {
	calls, bad int
	// whileReady is the number of calls that began while the entrance was ready.
	whileReady int
	badByCall  map[string]int
	firstBad   result
}

// count tallies the calls that began in the given span. With onlyReady, it skips those that began while the entrance
// was not ready.
func (e *entrance) count(from, to time.Duration, onlyReady bool) tally {
	e.mu.Lock()
	defer e.mu.Unlock()
	t := tally{badByCall: map[string]int{}}
	for _, r := range e.results {
		if r.began < from || r.began > to || (onlyReady && !r.wasReady) {
			continue
		}
		t.calls++
		if r.wasReady {
			t.whileReady++
		}
		if !r.isBad() {
			continue
		}
		if t.bad == 0 {
			t.firstBad = *r
		}
		t.bad++
		t.badByCall[r.call]++
	}
	return t
}

func (t tally) String() string {
	first := t.firstBad
	outcome := "has not ended"
	if first.hasEnded {
		outcome = fmt.Sprintf("took %v, error %v", first.took, first.err)
	}
	return fmt.Sprintf("%d of %d calls fail or are slow, of the kinds %q; the first, a %s at %v, %s",
		t.bad, t.calls, slices.Sorted(maps.Keys(t.badByCall)), first.call, first.began, outcome)
}
