//go:build system || invariants

package scaletest

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// ask has one member after another propose a wish, until it is granted.
func (w *world) ask(wish wish, granted func(*topology.Epoch) bool) {
	w.await("a wish is granted", func() bool {
		if n := w.anyNode(); !granted(w.newest) && n.isMember() {
			if next, err := wish(n.agent.Current()); err == nil {
				n.propose(next)
			}
		}
		return granted(w.newest)
	})
}

// settle waits until the members are at their goals, and all nodes know that.
func (w *world) settle() {
	w.await("the change ends", func() bool {
		return w.newest.Settled() && !slices.ContainsFunc(w.nodes, func(n *node) bool {
			return n.process == nil || n.chain == nil || n.isMember() && n.agent.Current().Number < w.newest.Number
		})
	})
}

func (w *world) join() {
	n := w.add()
	w.settle()
	m, _ := w.newest.Member(n.self.ID)
	require.Equal(w.t, n.self, m)
}

func (w *world) remove(n *node, how func(id string) wish) {
	w.ask(how(n.self.ID), func(e *topology.Epoch) bool {
		i := e.Ring.Index(n.self.ID)
		return i < 0 || e.Standing(i).Leaving
	})
	w.settle()
	w.end(n)
	require.Negative(w.t, w.newest.Ring.Index(n.self.ID))
}

func (w *world) reweigh(aborted bool) {
	m, _ := w.newest.Member(w.anyNode().self.ID)
	m.Weight = 3 - m.Weight
	c := topology.Change{Goals: []ring.Node{m.Node}}
	w.ask(change(c), func(e *topology.Epoch) bool { return e.Pursues(c) })
	if aborted {
		w.await("the move begins", func() bool { return w.newest.Move != nil || w.newest.Settled() })
		w.ask(abort, (*topology.Epoch).Settled)
	}
	w.settle()
	require.True(w.t, aborted || slices.Contains(w.newest.Members, m))
}

// harm lets one fault begin soon. Every fifth lasts long enough for nodes to be taken for dead.
func (w *world) harm(turn int) {
	lasts := w.upTo(5 * time.Second)
	if turn%5 == 0 {
		lasts += 20 * time.Second
	}
	w.after(w.upTo(2*time.Second), func() {
		switch turn % 3 {
		case 0:
			w.nodes[0].crash(lasts) // the driver
		case 1:
			for range 3 {
				w.anyNode().crash(lasts)
			}
		case 2:
			w.counts["partitions"]++
			share := w.rand.Float64()
			for _, n := range w.nodes {
				n.cutOff = w.rand.Float64() < share
				w.after(lasts, func() { n.cutOff = false })
			}
		}
	})
}

// Every change ends in spite of loss, crashes and partitions, and the epochs form one chain.
func TestChanges(t *testing.T) {
	nodes, changes := effort.ChooseByLevel(12, 40, 200), effort.ChooseByLevel(14, 21, 100)
	w := newWorld(t, 1, nodes, effort.ChooseByLevel(64, 128, 256))
	w.loss, w.crashes = 0.02, 0.02/float64(nodes)
	began, longest := w.now, time.Duration(0)
	for turn := range changes {
		w.harm(turn)
		asked := w.now
		switch n := w.anyNode(); turn % 7 {
		case 0, 2:
			w.join()
		case 1:
			w.remove(w.nodes[turn%2*len(w.nodes)/2], leave) // the driver, every other time
		case 3:
			w.end(n)
			w.remove(n, lose)
		case 4, 5:
			w.reweigh(turn%7 == 5)
		case 6: // two at once
			w.add()
			w.remove(n, leave)
		}
		require.Len(t, w.newest.Members, len(w.nodes))
		if longest = max(longest, w.now.Sub(asked)); turn%10 == 9 {
			t.Logf("%d changes after %v", turn+1, w.now.Sub(began))
		}
	}
	t.Logf("%d nodes, %d changes in %v, the longest %v; %d epochs; %v", nodes, changes, w.now.Sub(began), longest, w.newest.Number, w.counts)
	for _, what := range []string{"commits", "moves given up", "crashes", "partitions", "proposals of stand-ins"} {
		require.NotZero(t, w.counts[what], what)
	}
	if effort.IsThoroughRun() { // they are rare
		require.NotZero(t, w.counts["skips"])
	}
}
