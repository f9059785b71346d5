//go:build system || invariants

package scaletest

import (
	"container/heap"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
)

// A world runs nodes in one event loop under virtual time. One seed gives one history.
type world struct {
	t      *testing.T
	rand   *rand.Rand
	now    time.Time
	queue  events
	serial int
	nodes  []*node // excludes permanently stopped nodes
	byAddr map[string]*node

	loss    float64 // the fraction of messages lost; as many are duplicated
	crashes float64 // the probability of a crash before each send of an agent

	newest *topology.Epoch
	hashes map[uint64][32]byte        // each epoch's hash, by number
	ids    map[uint64]map[string]bool // each epoch's member IDs, by number
	counts map[string]int             // event counts, by name
}

type event struct {
	at     time.Time
	serial int
	do     func()
}

type events []*event

func (q events) Len() int { return len(q) }
func (q events) Less(i, j int) bool {
	return q[i].at.Before(q[j].at) || q[i].at.Equal(q[j].at) && q[i].serial < q[j].serial
}
func (q events) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *events) Push(x any)   { *q = append(*q, x.(*event)) }
func (q *events) Pop() any {
	e := (*q)[len(*q)-1]
	*q = (*q)[:len(*q)-1]
	return e
}

// newWorld returns a cluster with data in which all nodes know each other.
func newWorld(t *testing.T, seed uint64, nodes, partitions int) *world {
	first := founded(t, partitions, 3, firstMembers(nodes, 1))
	w := &world{t: t, rand: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1e9, 0), byAddr: map[string]*node{},
		newest: first, hashes: map[uint64][32]byte{1: first.Hash()}, ids: map[uint64]map[string]bool{}, counts: map[string]int{}}
	for range nodes {
		w.add(first)
	}
	w.await("all have met", func() bool {
		return !slices.ContainsFunc(w.nodes, func(n *node) bool { return len(n.gossip.Members()) < nodes })
	})
	return w
}

// add starts a new node, which joins if it has no chain.
func (w *world) add(chain ...*topology.Epoch) *node {
	n := &node{world: w, self: numbered(len(w.byAddr), 1), chain: chain}
	w.nodes, w.byAddr[n.self.Addr] = append(w.nodes, n), n
	n.start()
	return n
}

func (w *world) end(n *node) {
	n.process, w.nodes = nil, slices.DeleteFunc(w.nodes, func(o *node) bool { return o == n })
}

func (w *world) anyNode() *node { return w.nodes[w.rand.IntN(len(w.nodes))] }

func (w *world) upTo(d time.Duration) time.Duration { return time.Duration(w.rand.Int64N(int64(d))) }

func (w *world) after(d time.Duration, do func()) {
	w.serial++
	heap.Push(&w.queue, &event{w.now.Add(d), w.serial, do})
}

func (w *world) run(d time.Duration) {
	end := w.now.Add(d)
	for len(w.queue) > 0 && !w.queue[0].at.After(end) {
		e := heap.Pop(&w.queue).(*event)
		w.now = e.at
		e.do()
	}
	w.now = end
}

func (w *world) await(what string, done func() bool) {
	for began := w.now; !done(); w.run(500 * time.Millisecond) {
		require.Less(w.t, w.now.Sub(began), 10*time.Minute, "waiting in epoch %d until %s", w.newest.Number, what)
	}
}

// witness checks an epoch that some node has learned: there is one chain, and no move is
// committed before its streamers have their data.
func (w *world) witness(e *topology.Epoch) {
	if hash, ok := w.hashes[e.Number]; ok {
		require.Equal(w.t, hash, e.Hash(), "two epochs %d", e.Number)
		return
	}
	prev := w.newest
	require.Equal(w.t, w.hashes[prev.Number], e.Prev, "epoch %d does not follow %d", e.Number, prev.Number)
	w.newest, w.hashes[e.Number], w.ids[e.Number] = e, e.Hash(), map[string]bool{}
	for _, m := range e.Members {
		w.ids[e.Number][m.ID] = true
	}
	if prev.Move == nil || e.Move != nil {
		return
	}
	if !slices.Equal(e.Ring.Nodes(), prev.Move.To.Nodes()) {
		w.counts["moves given up"]++
		return
	}
	w.counts["commits"]++
	for p := range prev.Ring.Partitions() {
		for _, i := range prev.Streamers(p) {
			require.True(w.t, prev.Standings[i].Lost || w.byAddr[prev.Members[i].Addr].received == prev.Move.Since, "epoch %d comes too early", e.Number)
		}
	}
}
