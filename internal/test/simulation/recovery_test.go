//go:build system || invariants

package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A stream is a steady open-loop load on one key. It continues through a disturbance, because a queue that never
// drains shows only while calls keep arriving. The key has too many concurrent calls for the history checks, so
// only counts are checked.
type stream struct {
	streamCall
	rate       int // calls a second
	everywhere bool
	disturbance
}

func (st *stream) String() string {
	if st == nil {
		return "none"
	}
	return fmt.Sprintf("of %d times %q a second, at every node %v, with %s", st.rate, st.streamCall.name, st.everywhere, st.disturbance.name)
}

// A streamCall is the operation that a stream repeats. If total is not nil, each call adds 1 to its result.
type streamCall struct {
	name  string
	do    func(ctx context.Context, kv kvstore.Store) error
	total func(ctx context.Context, kv kvstore.Store) (int64, error)
}

const streamKey = "stream"

var streamCalls = []streamCall{
	{"add", addOne, counted},
	{"add", addOne, counted},
	{"increment", increment, incremented},
	{"put", putAt(kvstore.Quorum), nil},
	{"strong put", putAt(kvstore.Strong), nil},
}

func addOne(ctx context.Context, kv kvstore.Store) error { return kv.Counter(streamKey).Add(ctx, 1) }

func counted(ctx context.Context, kv kvstore.Store) (int64, error) {
	return kv.Counter(streamKey).Value(ctx, kvstore.Strong)
}

func numberIn(it kvstore.Item) int64 {
	n, _ := strconv.ParseInt(string(it.Value), 10, 64) // A missing value counts as 0.
	return n
}

func increment(ctx context.Context, kv kvstore.Store) error {
	_, err := kv.Update(ctx, streamKey, func(it kvstore.Item) ([]byte, error) { return fmt.Append(nil, numberIn(it)+1), nil })
	return err
}

func incremented(ctx context.Context, kv kvstore.Store) (int64, error) {
	it, err := kv.Get(ctx, streamKey, kvstore.Strong)
	if errors.Is(err, kvstore.ErrNotFound) {
		return 0, nil
	}
	return numberIn(it), err
}

func putAt(level kvstore.Consistency) func(context.Context, kvstore.Store) error {
	return func(ctx context.Context, kv kvstore.Store) error {
		_, err := kv.Put(ctx, streamKey, []byte("v"), level)
		return err
	}
}

// A disturbance disrupts a stream. The stream must be served again by the time begin returns. The end function runs
// after that has been measured.
type disturbance struct {
	name  string
	begin func(f *flow) (end func())
}

var disturbances = []disturbance{
	{"a pause of the other nodes", pauseOthers},
	{"a pause of the other nodes", pauseOthers},
	{"a fault", anyFault},
	{"a flood", flood},
	{"hasty callers", hastyCallers},
}

func drawStream(d dice) *stream {
	return &stream{oneOf(d, streamCalls...), oneOf(d, 20, 50, 150), d.oneIn(3), oneOf(d, disturbances...)}
}

// A flow is the state of a running stream.
type flow struct {
	*sim
	home    *kvtest.Node
	limit   time.Duration // the timeout of each call
	callers sync.WaitGroup

	mu   sync.Mutex
	done []*op
}

const (
	// judgedFor is the length of the measurement windows before and after the disturbance.
	judgedFor = 2 * time.Second
	// recoversIn is the time allowed for recovery after a disturbance ends.
	recoversIn = 2 * maxRequest
)

// playStream checks that a load that was served before a disturbance is served again soon afterwards.
func (s *sim) playStream() {
	f := &flow{sim: s, home: s.Running()[0], limit: s.streamLimit()}
	stop := f.callAt(s.stream.rate, func(dice) time.Duration { return f.limit }, "stream")
	before := s.Now()
	time.Sleep(judgedFor + f.limit)
	end := s.stream.begin(f)
	after := s.Now()
	time.Sleep(judgedFor + f.limit)
	stop()
	end()
	f.callers.Wait()

	_, failedBefore := f.between(before, before+judgedFor)
	made, failed := f.between(after, after+judgedFor)
	if len(failedBefore) == 0 && len(failed) > made/10 && s.loss == 0 {
		s.violates(failed[0], "recovery", fmt.Sprintf("%d of %d calls fail after the disturbance, and none did before it\n%s", len(failed), made, s.story(nil, 0, never)))
	}
	s.awaitWhole()
	f.judgeTotal()
}

// streamLimit returns the timeout for each call of the stream. The called nodes take turns on the key, each for up
// to a round trip. A call that just missed its node's ballot waits for that ballot and the next, which takes two
// turns of every node.
func (s *sim) streamLimit() time.Duration {
	trips := 4
	if s.stream.everywhere {
		trips = max(trips, 2*len(s.Running()))
	}
	return min(time.Second+time.Duration(trips)*s.roundTrip(), maxRequest)
}

// callAt makes calls at the given rate until stop is called. The limit function picks each call's timeout.
func (f *flow) callAt(rate int, limit func(dice) time.Duration, name string) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	d := f.dice.fork()
	f.callers.Go(func() {
		for d.pause(ctx, 2*time.Second/time.Duration(rate)) {
			n, within := f.home, limit(d)
			if running := f.Running(); f.stream.everywhere && len(running) > 0 {
				n = oneOf(d, running...)
			}
			f.callers.Go(func() { f.call(n, within, name) })
		}
	})
	return stop
}

func (f *flow) call(n *kvtest.Node, within time.Duration, name string) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	o := &op{name: name, key: &key{name: streamKey}, node: n.Index, level: kvstore.Quorum, start: f.Now()}
	o.err = f.stream.do(ctx, n)
	o.end, o.outcome = f.Now(), kvstore.OutcomeOf(o.err)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.done = append(f.done, o)
}

// between returns the number of the stream's own calls that began in a time span, and those that failed.
func (f *flow) between(from, to time.Duration) (made int, failed []*op) {
	for _, o := range f.done {
		if o.name != "stream" || o.start < from || o.start > to {
			continue
		}
		made++
		if o.err != nil {
			failed = append(failed, o)
		}
	}
	return made, failed
}

// judgeTotal checks that each successful call was counted exactly once, and each call of unknown outcome at most
// once.
func (f *flow) judgeTotal() {
	if f.stream.total == nil || f.lostWrites {
		return
	}
	outcomes := map[kvstore.Outcome]int64{}
	for _, o := range f.done {
		outcomes[o.outcome]++
	}
	least, most := outcomes[kvstore.Applied], outcomes[kvstore.Applied]+outcomes[kvstore.Unknown]
	total, err := f.stream.total(f.T.Context(), f.Running()[0])
	for start := f.Now(); err != nil && f.Now()-start < time.Minute; {
		time.Sleep(100 * time.Millisecond)
		total, err = f.stream.total(f.T.Context(), f.Running()[0])
	}
	if err != nil || total < least || total > most {
		f.violates(f.done[0], "counts", fmt.Sprintf("the stream has left %d (%v), where its calls make %d to %d", total, err, least, most))
	}
}

// pauseOthers freezes all nodes except f.home for longer than a call's timeout, so that a queue builds up at
// f.home.
func pauseOthers(f *flow) func() {
	lasts := f.limit + f.dice.upTo(time.Second)
	for _, n := range f.Running() {
		if n != f.home {
			f.Freeze(n.Index, lasts)
		}
	}
	time.Sleep(lasts + recoversIn)
	return func() {}
}

// anyFault injects a random fault that makes nodes unreachable for a while.
func anyFault(f *flow) func() {
	f.strike(slices.DeleteFunc(slices.Clone(faults), func(h fault) bool { return h.hits > network || f.cannotHave(h) }))
	time.Sleep(f.dice.upTo(2 * time.Second))
	f.mendAll()
	f.awaitWhole()
	time.Sleep(redial + recoversIn)
	return func() {}
}

// flood adds far more calls than the key can take, for a moment.
func flood(f *flow) func() {
	stop := f.callAt(5000, func(dice) time.Duration { return f.limit }, "flood")
	time.Sleep(200 * time.Millisecond)
	stop()
	time.Sleep(recoversIn)
	return func() {}
}

// hastyCallers adds callers whose timeouts are too short. The stream must still be served while they run.
func hastyCallers(f *flow) func() {
	stop := f.callAt(50, func(d dice) time.Duration { return d.upTo(2 * f.roundTrip()) }, "hasty")
	time.Sleep(time.Second)
	return stop
}
