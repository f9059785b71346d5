//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// TestSimMoves: members join, leave, die, are replaced and reweighted, and changes are aborted,
// while storms rage and clients of all kinds are at work. Every change ends, no promise is broken,
// and in the end just the owners of each key have it.
//
//	go test -tags=system ./internal/repair/move/integration -run TestSimMoves -kvtest.seeds 300
func TestSimMoves(t *testing.T) {
	effort.SkipInQuickRun(t)
	done := map[string]int{}
	sim.ManySeeds(t, 8, func(t *testing.T, seed uint64) {
		for _, v := range changingCluster(t, seed, done) {
			t.Error(v)
		}
	})
	t.Log(done)
}

// An operator changes the members of a cluster.
type operator struct {
	*rand.Rand
	c *kvtest.Cluster
	// destroys says that disks and members may be destroyed. There are then always three replicas.
	destroys bool
	asking   sync.WaitGroup
}

// changingCluster counts in done what happened.
func changingCluster(t *testing.T, seed uint64, done map[string]int) (found []check.Violation) {
	defer invariants.StartRecordingFacts()() // The checks of horizons and moves then look across nodes.
	var epochs chain
	destroys, nodes := seed%2 == 0, 1+int(seed/2%4)
	if destroys {
		nodes = max(nodes, 3)
	}
	o := &kvtest.Options{Nodes: nodes, Spares: 7 - nodes, LoseDisks: destroys, Loss: []float64{0, 0, 0, 0.01, 0.03}[seed%5], Duplicate: 0.01}
	o.Configure = func(i int, o *kvstore.Options) {
		o.MaxRequest, o.SuspectAfter, o.Partitions, o.MemoryBytes = 2*time.Second, 2*time.Second, 16, 1<<20
		o.SloppyQuorum, o.MoveBytesPerSecond = !destroys, []int64{0, 6 << 10, 20 << 10}[seed%7%3]
		o.Events = &kvstore.EventListener{EpochLearned: func(kvstore.EpochInfo) { epochs.note(i) }}

	}
	sim.Run(t, seed, o, func(c *kvtest.Cluster) {
		epochs.c.Store(c)
		sim.AwaitStableMembership(c)
		a, op := newArchivist(c), &operator{Rand: rand.New(rand.NewPCG(seed, 0x09)), c: c, destroys: destroys}
		if a.write(c.Node(0), 100); !destroys {
			a.weak = map[string]string{}
		}
		leave := op.clients()
		defer leave()
		stop := a.start()
		defer stop()
		for range 4 {
			done[op.round()]++
		}
		stop()
		leave()
		for start := c.Now(); ; time.Sleep(3 * sim.ConvergePollInterval) {
			if found = sim.ConvergenceViolations(c, clustercheck.Exchanged); found == nil || c.Now()-start > 5*time.Minute {
				break
			}
		}
		found = slices.Concat(found, a.violations(), c.Violations(), epochs.violations())
		for _, n := range c.Running() {
			m := n.DB().Metrics()
			done["rounds"] += int(m.Rounds)
			done["sloppy-quorum hints"] += int(m.HintsCounted)
		}
		done["epochs"] += len(epochs.all)
		done["lost disks"] += int(c.Faults()["lost disk"])
	})
	return found
}

// clients starts plain or causal writers of a few keys.
func (op *operator) clients() (leave func()) {
	if op.c.Seed%3 == 0 {
		return sim.StartCausalClients(op.c, 3, true, 60*time.Millisecond)
	}
	w := &sim.RandomClients{C: op.c, Keys: 12, SingleWriterKeys: true, ThinkTime: 60 * time.Millisecond, Nodes: []int{0, 1, 2, 3, 4, 5, 6}}
	w.Start(4)
	return w.Stop
}

// round asks for one change, lets a storm pass, and waits until the cluster is whole.
func (op *operator) round() (name string) {
	c := op.c
	asked, giveUp := context.WithCancel(ctx)
	defer op.asking.Wait()
	defer giveUp()
	name = op.change(asked)
	if op.IntN(6) == 0 {
		name = "abort"
		op.ask(time.Duration(op.Int64N(int64(3*time.Second))), func(db *kvstore.DB) { _ = db.AbortChange(asked) })
	}
	time.Sleep(time.Duration(op.Int64N(int64(time.Second))))
	c.Storm(5 * time.Second)
	giveUp()
	op.asking.Wait()
	sim.WaitUntil(c, 10*time.Minute, "the end of "+name, func() bool {
		op.tidy()
		return sim.IsMembershipStable(c) && !slices.ContainsFunc(c.Running(), func(n *kvtest.Node) bool { return n.DB().Metrics().Incomplete > 0 })
	})
	if op.IntN(4) == 0 { // for a round, and for tombstones to go
		time.Sleep(20 * time.Second)
		for _, n := range c.Running() {
			require.NoError(c.T, probe.Compact(n.DB()))
		}
	}
	return name
}

// change begins a change and gives its name.
func (op *operator) change(asked context.Context) (name string) {
	var members, spares []*kvtest.Node
	for _, i := range op.Perm(len(op.c.Nodes())) {
		if n := op.c.Node(i); n.Runs() {
			members = append(members, n)
		} else {
			spares = append(spares, n)
		}
	}
	least := 1
	if op.destroys {
		least = 3
	}
	var change kvstore.Change
	switch p := op.IntN(10); {
	case len(spares) > 0 && (p < 2 || p < 5 && len(members) == least):
		for _, n := range spares[:1+op.IntN(min(len(spares), 3))] {
			op.c.Restart(n.Index)
		}
		return "join"
	case p < 4 && op.destroys:
		op.c.Retire(members[0].Index)
		name, change.Remove = "remove", []string{members[0].ID()}
	case p < 6 && len(members) > least:
		name = "leave"
		for _, n := range members[:1+op.IntN(len(members)-least)] {
			change.Remove = append(change.Remove, n.ID())
		}
	case p < 8 && len(spares) > 0:
		name = "replace"
		for i, n := range spares[:1+op.IntN(min(len(spares), len(members)))] {
			change.Add, change.Remove = append(change.Add, ring.Node{ID: n.ID()}), append(change.Remove, members[i].ID())
			defer op.c.Restart(n.Index)
		}
	case p < 9:
		name, change.Weights = "weight", map[string]float64{members[0].ID(): []float64{0.1, 0.5, 4}[op.IntN(3)]}
	default:
		name, change.N = "replicas", least+op.IntN(6-least)
	}
	op.ask(0, func(db *kvstore.DB) {
		for range db.Change(asked, change) { // it may fail, or its node may crash
		}
	})
	return name
}

// ask makes a call at some node, after a pause.
func (op *operator) ask(pause time.Duration, call func(*kvstore.DB)) {
	n := op.c.Running()[op.IntN(len(op.c.Running()))]
	op.asking.Go(func() {
		time.Sleep(pause)
		if db := n.DB(); db != nil {
			call(db)
		}
	})
}

// tidy retires the nodes that have left, and removes members that were destroyed.
func (op *operator) tidy() {
	soon, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for _, n := range op.c.Running() {
		if place := probe.Store(n.DB()).Place(); place != nil && place.Self < 0 && !errors.Is(n.DB().Leave(soon), kvstore.ErrTimeout) {
			op.c.Retire(n.Index)
		}
	}
	db := op.c.Running()[op.IntN(len(op.c.Running()))].DB()
	for _, n := range op.c.Nodes() {
		if r := db.Ring(); !n.Runs() && r != nil && r.Index(n.ID()) >= 0 {
			_ = db.Remove(soon, n.ID())
		}
	}
}

// A chain gathers the epochs that the nodes enter.
type chain struct {
	c      atomic.Pointer[kvtest.Cluster]
	mu     sync.Mutex
	all    map[uint64]*topology.Epoch
	broken []check.Violation
}

func (ch *chain) note(node int) {
	c := ch.c.Load()
	if c == nil || !c.Node(node).Runs() {
		return
	}
	e := probe.Store(c.Node(node).DB()).Place().Epoch
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if ch.all == nil {
		ch.all = map[uint64]*topology.Epoch{}
	}
	if old := ch.all[e.Number]; old != nil && old.Hash() != e.Hash() {
		ch.breaks("there are two epochs %d", e.Number)
	}
	ch.all[e.Number] = e
}

func (ch *chain) breaks(format string, a ...any) {
	ch.broken = append(ch.broken, check.Violation{Rule: "I7", Why: fmt.Sprintf(format, a...)})
}

// violations checks that the epochs are linked, that consecutive ones need a majority of one same
// set of owners, so that their quorums intersect, and that every change of quorums is fenced.
func (ch *chain) violations() []check.Violation {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	sides := func(e *topology.Epoch, p int) (both [2]string) {
		for side, r := range []*ring.Ring{e.Ring, e.Target()} {
			for _, i := range slices.Sorted(slices.Values(r.Owners(p))) {
				both[side] += " " + e.Members[i].ID
			}
		}
		return both
	}
	for n, e := range ch.all {
		before := ch.all[n-1]
		if before == nil || !e.Movable() {
			continue
		}
		if e.Prev != before.Hash() {
			ch.breaks("epoch %d does not follow the one before", n)
		}
		for p := range e.Ring.Partitions() {
			if a, b := sides(before, p), sides(e, p); !slices.Contains(a[:], b[0]) || a != b && e.Ring.Changed(p) != n {
				ch.breaks("epoch %d takes partition %d from %q to %q, changed in %d", n, p, a, b, e.Ring.Changed(p))
			}
		}
	}
	return ch.broken
}
