package autoscale

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

var ctx = context.Background()

// A world is a simulated cluster in three zones, whose spares a provisioner starts.
type world struct {
	*kvtest.Cluster
	policy  Policy
	running sync.WaitGroup
	busy    atomic.Bool
	ended   atomic.Bool // once set, newly started nodes run no scaler
	cancels [maxNodes]shared[context.CancelFunc]
	orders  shared[[]Order] // the orders assigned to spares, starting with the last spare
	tune    shared[func(*kvstore.Options)]
	// fault intercepts each provisioner call. Calling do executes the real call.
	fault shared[func(ctx context.Context, c call, do func()) error]
	made  shared[[]call]
	log   shared[string]
}

const spares, maxNodes = 3, 7

// A shared value is used by several goroutines.
type shared[T any] struct {
	mu    sync.Mutex
	value T
}

func (s *shared[T]) update(f func(T) T) T {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.value = f(s.value)
	return s.value
}

func (s *shared[T]) get() T  { return s.update(func(v T) T { return v }) }
func (s *shared[T]) set(v T) { s.update(func(T) T { return v }) }

// A call records one call of the provisioner.
type call struct {
	Order
	verb scalingStep
	by   int
	at   time.Duration
}

// inWorld runs a scenario on a cluster with some data. No scaler runs yet.
func inWorld(t *testing.T, seed uint64, nodes int, scenario func(w *world)) {
	effort.SkipInRaceRun(t)
	w := &world{}
	w.policy = Policy{Max: 4, Calls: Band{1, 3}, Interval: time.Second, GrowAfter: 4 * time.Second, ShrinkAfter: 8 * time.Second,
		CoolDown: 6 * time.Second, Timeout: 30 * time.Second, Logger: slog.New(slog.NewTextHandler(w, nil))}
	configure := func(i int, o *kvstore.Options) {
		o.Zone, o.Partitions = fmt.Sprint("z", i%3), 16
		if orders, n := w.orders.get(), nodes+spares-1-i; n < len(orders) {
			order := orders[n]
			o.NodeID, o.Zone, o.DataCenter = order.NodeID, order.Zone, order.DataCenter
		}
		if tune := w.tune.get(); tune != nil {
			tune(o)
		}
	}
	sim.Run(t, seed, &kvtest.Options{Nodes: nodes, Spares: spares, Configure: configure}, func(c *kvtest.Cluster) {
		w.Cluster = c
		defer w.end()
		c.Settle()
		w.awaitRest(nodes)
		for i := range 40 {
			key := fmt.Sprint("old", i)
			_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, i, 200), kvstore.All)
			require.NoError(c.T, err)
		}
		scenario(w)
	})
}

// Write collects the scalers' log output.
func (w *world) Write(b []byte) (int, error) {
	w.log.update(func(s string) string { return s + string(b) })
	return len(b), nil
}

func (w *world) calls() []call { return w.made.get() }

func (w *world) end() {
	w.busy.Store(false)
	w.ended.Store(true)
	for i := range w.cancels {
		w.endRun(i)
	}
	w.running.Wait()
	if w.T.Failed() {
		w.T.Logf("calls: %v\n%v\n%s", w.calls(), w.status(), w.log.get())
	}
}

// check stops the scalers and checks that no write was lost.
func (w *world) check() {
	w.end()
	w.Check()
}

func (w *world) scale(i int) {
	ctx, cancel := context.WithCancel(ctx)
	w.cancels[i].set(cancel)
	if w.ended.Load() {
		return
	}
	db, policy := w.Node(i).DB(), w.policy
	policy.Logger = policy.Logger.With("at", i)
	w.running.Go(func() { assert.NoError(w.T, Run(ctx, db, policy, provisioner{w, i})) })
}

func (w *world) endRun(i int) {
	if cancel := w.cancels[i].get(); cancel != nil {
		cancel()
	}
}

func (w *world) scaleAll() {
	for _, n := range w.Running() {
		w.scale(n.Index)
	}
}

func (w *world) crash(i int) {
	w.endRun(i)
	w.Crash(i)
}

func (w *world) restart(i int) {
	w.Restart(i)
	w.scale(i)
}

// load writes ten keys a second while the world is busy.
func (w *world) load() {
	w.busy.Store(true)
	w.running.Go(func() {
		for i := 0; w.busy.Load(); i++ {
			key := fmt.Sprint("key", i%50)
			_, _ = w.Node(i%3).Put(ctx, key, check.NewTestValue(key, int(w.Now().Milliseconds()), 0))
			time.Sleep(100*time.Millisecond + 7)
		}
	})
}

func (w *world) until(what string, met func() bool) {
	w.T.Helper()
	for began := w.Now(); !met(); time.Sleep(250*time.Millisecond + 13) {
		if w.Now()-began > 10*time.Minute {
			w.T.Fatal("waited in vain for", what)
		}
	}
}

func (w *world) db() *kvstore.DB { return w.Running()[0].DB() }

func (w *world) status() kvstore.Status {
	s, _ := w.db().Status(ctx)
	return s
}

// step returns the current intent's step, or "" if it is unknown.
func (w *world) step() scalingStep {
	b, _, err := bridge.MemberOf(w.db()).Intent(ctx)
	if err != nil {
		return ""
	}
	in, _ := decodeScalingState(b)
	return in.Step
}

func (w *world) awaitRest(members int) {
	w.T.Helper()
	w.until(fmt.Sprint(members, " members at rest"), func() bool {
		return w.step() == stepIdle && len(w.db().Ring().Nodes()) == members && w.status().Change == nil
	})
}

func (w *world) awaitStep(s scalingStep) {
	w.T.Helper()
	w.until(string(s), func() bool { return w.step() == s })
}

func (w *world) awaitCalls(n int) {
	w.T.Helper()
	w.until(fmt.Sprint(n, " calls"), func() bool { return len(w.calls()) >= n })
}

// requireCalls checks that there were just these calls, all for one order.
func (w *world) requireCalls(verbs ...scalingStep) {
	w.T.Helper()
	require.Len(w.T, w.calls(), len(verbs))
	for i, c := range w.calls() {
		require.Equal(w.T, verbs[i], c.verb)
		require.Equal(w.T, w.calls()[0].Order, c.Order)
	}
}

// index returns the index of the node with this id, or -1.
func (w *world) index(id string) int {
	if n := slices.IndexFunc(w.orders.get(), func(o Order) bool { return o.NodeID == id }); n >= 0 {
		return len(w.Nodes()) - 1 - n
	}
	return slices.IndexFunc(w.Nodes(), func(n *kvtest.Node) bool { return n.ID() == id })
}

// launch starts a spare, once for each order.
func (w *world) launch(o Order) {
	if !slices.Contains(w.orders.get(), o) {
		w.orders.set(append(w.orders.get(), o))
		w.restart(w.index(o.NodeID))
	}
}

// A provisioner is one member's fake Provisioner.
type provisioner struct {
	*world
	by int
}

func (p provisioner) Start(ctx context.Context, o Order) error {
	return p.call(ctx, stepStart, o, func() { p.launch(o) })
}

func (p provisioner) Stop(ctx context.Context, o Order) error {
	assert.Negative(p.T, p.Node(p.by).DB().Ring().Index(o.NodeID), "a member is stopped")
	return p.call(ctx, stepStop, o, func() {
		if i := p.index(o.NodeID); i >= 0 && p.Node(i).Runs() {
			p.Cluster.Stop(i)
		}
	})
}

func (p provisioner) call(ctx context.Context, verb scalingStep, o Order, do func()) error {
	c := call{o, verb, p.by, p.Now()}
	p.made.update(func(made []call) []call { return append(made, c) })
	if fault := p.fault.get(); fault != nil {
		return fault(ctx, c, do)
	}
	do()
	return nil
}
