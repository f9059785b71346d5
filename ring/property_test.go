package ring

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"example.com/kvstore/internal/test/effort"
)

func drawNodes(t *rapid.T, least int) []Node {
	zones := rapid.IntRange(1, 6).Draw(t, "zones")
	dcs := rapid.IntRange(1, 3).Draw(t, "dcs")
	equal := rapid.Bool().Draw(t, "equal")
	nodes := make([]Node, rapid.IntRange(least, 14).Draw(t, "nodes"))
	for i := range nodes {
		nodes[i] = Node{ID: fmt.Sprintf("n%02d", i), Weight: 1}
		zone := rapid.IntRange(0, zones-1).Draw(t, "zone")
		nodes[i].Zone, nodes[i].DataCenter = fmt.Sprint("z", zone), fmt.Sprint("d", zone%dcs)
		if !equal && i > 0 {
			nodes[i].Weight = rapid.SampledFrom([]float64{0, 0.25, 1, 1, 1, 1.5, 4}).Draw(t, "weight")
		}
	}
	return nodes
}

// checkLayout checks what every ring owes: N distinct owners in each data centre, or all of
// its nodes, spread over its zones, and loads within 1 of the share there.
func checkLayout(t require.TestingT, r *Ring) {
	share := newFailureDomains(r.nodes, r.zone, r.n).replicaShares(r.nodes, r.Partitions())
	held := make([]int, len(r.nodes))
	sizes, nodes := map[int32]int{}, map[string]int{}
	centre := map[int32]string{} // of each zone
	for x, n := range r.nodes {
		if n.Weight > 0 {
			sizes[r.zone[x]]++
			nodes[n.DataCenter]++
			centre[r.zone[x]] = n.DataCenter
		}
	}
	due := map[string]int{} // owners of a partition in each data centre
	for c, n := range nodes {
		due[c] = min(r.N(), n)
	}
	for p := range r.Partitions() {
		row := r.Owners(p)
		zones, dcs := map[int32]int{}, map[string]int{}
		for i, x := range row {
			require.NotContains(t, row[:i], x)
			require.Positive(t, r.nodes[x].Weight)
			held[x]++
			zones[r.zone[x]]++
			dcs[r.nodes[x].DataCenter]++
		}
		require.Equal(t, due, dcs)
		for z := range sizes {
			for o, size := range sizes {
				require.False(t, centre[z] == centre[o] && zones[z] > zones[o]+1 && zones[o] < size,
					"partition %d: zone %d has %d, zone %d has %d of %d", p, z, zones[z], o, zones[o], size)
			}
		}
	}
	sums := map[string]float64{}
	for x, n := range r.nodes {
		require.LessOrEqual(t, math.Abs(float64(held[x])-share[x]), 1+1e-6, "node %d holds %d of %v", x, held[x], share[x])
		sums[n.DataCenter] += share[x]
	}
	for c, sum := range sums {
		require.InDelta(t, float64(r.Partitions()*due[c]), sum, 1e-3)
	}
}

func gainsOf(rep Report) map[string]int {
	to := map[string]int{}
	for _, m := range rep.Moves {
		if m.To != "" {
			to[m.To]++
		}
	}
	return to
}

// ids are those of a partition's owners, in order.
func ids(r *Ring, p int) (ids []string) {
	for _, x := range r.Owners(p) {
		ids = append(ids, r.nodes[x].ID)
	}
	return ids
}

func TestLayouts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := 1 << rapid.IntRange(0, 8).Draw(t, "log q")
		n := rapid.IntRange(1, 6).Draw(t, "n")
		nodes := drawNodes(t, 1)
		r, err := New(q, n, nodes)
		require.NoError(t, err)
		checkLayout(t, r)

		shuffled := rapid.Permutation(nodes).Draw(t, "order")
		same, err := New(q, n, shuffled)
		require.NoError(t, err)
		require.Equal(t, r, same)

		other := drawNodes(t, 1) // some ids stay, attributes change
		next, rep, err := Rebalance(r, other)
		require.NoError(t, err)
		checkLayout(t, next)
		again, rep2, err := Rebalance(r, rapid.Permutation(other).Draw(t, "order"))
		require.NoError(t, err)
		require.Equal(t, next, again)
		require.Equal(t, rep, rep2)
		moved := map[int]bool{}
		for _, m := range rep.Moves {
			moved[m.Partition] = true
		}
		for p := range q {
			want := r.Changed(p)
			if moved[p] {
				want = next.Epoch()
			}
			require.Equal(t, want, next.Changed(p))
			if !moved[p] {
				require.Equal(t, ids(r, p), ids(next, p), "the same owners in the same order")
			}
		}
		_, rep, err = Rebalance(next, other)
		require.NoError(t, err)
		require.Empty(t, rep.Moves, "a balanced ring stays")
	})
}

func TestJoinMovesToNewNodeOnly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := 1 << rapid.IntRange(0, 8).Draw(t, "log q")
		n := rapid.IntRange(1, 5).Draw(t, "n")
		nodes := drawNodes(t, 2)
		if nodes[len(nodes)-1].Weight == 0 {
			nodes[len(nodes)-1].Weight = 1
		}
		r, err := New(q, n, nodes[:len(nodes)-1])
		require.NoError(t, err)
		next, rep, err := Rebalance(r, nodes)
		require.NoError(t, err)
		checkLayout(t, next)
		to := gainsOf(rep)
		delete(to, nodes[len(nodes)-1].ID)
		equal := !slices.ContainsFunc(nodes, func(n Node) bool { return n.Weight != 1 || n.Zone != nodes[0].Zone })
		if equal {
			require.Empty(t, to)
		}
	})
}

// Each data centre is a ring of its own: its nodes hold their share of its replicas, and a
// join there moves nothing elsewhere, and in it only to the new node.
func TestDataCentres(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := 1 << rapid.IntRange(0, 8).Draw(t, "log q")
		n := rapid.IntRange(1, 5).Draw(t, "n")
		sizes := rapid.SliceOfN(rapid.IntRange(1, 8), 1, 4).Draw(t, "sizes")
		var nodes []Node
		for c, size := range sizes {
			for i := range size {
				nodes = append(nodes, Node{ID: fmt.Sprintf("n%d-%d", c, i), DataCenter: fmt.Sprint(c), Weight: 1})
			}
		}
		r, err := New(q, n, nodes)
		require.NoError(t, err)
		into := rapid.IntRange(0, len(sizes)).Draw(t, "joins") // the last is a new one
		newcomer := Node{ID: "new", DataCenter: fmt.Sprint(into), Weight: 1}
		next, rep, err := Rebalance(r, append(nodes, newcomer))
		require.NoError(t, err)
		sizes = append(sizes, 0)
		sizes[into]++
		held := make([]int, len(next.nodes))
		for p := range q {
			owners := make([]int, len(sizes))
			for _, x := range next.Owners(p) {
				held[x]++
				c, _ := strconv.Atoi(next.nodes[x].DataCenter)
				owners[c]++
			}
			for c, size := range sizes {
				require.Equal(t, min(n, size), owners[c])
			}
		}
		for x, node := range next.nodes {
			c, _ := strconv.Atoi(node.DataCenter)
			require.InDelta(t, float64(q*min(n, sizes[c]))/float64(sizes[c]), held[x], 1)
		}
		for _, m := range rep.Moves {
			require.Equal(t, "new", m.To)
			if m.From != "" {
				require.Equal(t, newcomer.DataCenter, r.nodes[r.Index(m.From)].DataCenter)
			}
		}
	})
}

// How often a join moves replicas between old nodes (KVTEST_SIZE=full go test -v -run JoinStrays).
func TestJoinStrays(t *testing.T) {
	effort.SkipInQuickRun(t)
	for zones := 1; zones <= 5; zones++ {
		r, err := New(4096, 3, named(3, zones))
		require.NoError(t, err)
		moves, strays := 0, 0
		for count := 4; count <= 60; count++ {
			nodes := named(count, zones)
			for i := range nodes {
				nodes[i].Weight = []float64{1, 1, 1, 2, 0.5}[i*zones%5]
			}
			if count == 4 { // a ring of these weights to begin with
				r, _, err = Rebalance(r, nodes[:3])
				require.NoError(t, err)
			}
			next, rep, err := Rebalance(r, nodes)
			require.NoError(t, err)
			for to, n := range gainsOf(rep) {
				moves += n
				if to != nodes[count-1].ID {
					strays += n
				}
			}
			r = next
		}
		t.Logf("%d zones: %d moves, %d of them to old nodes", zones, moves, strays)
		if zones <= 3 {
			require.Zero(t, strays)
		}
		require.LessOrEqual(t, strays*100, moves)
	}
}

// With as many zones as nodes, or one, and equal weights, a bound below is easy: each
// node that is short must gain what it misses, and what a leaver held must go somewhere.
func TestFewestMoves(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := 1 << rapid.IntRange(4, 9).Draw(t, "log q")
		count := rapid.IntRange(4, 20).Draw(t, "nodes")
		r, err := New(q, 3, named(count, 1))
		require.NoError(t, err)
		nodes := named(count+rapid.IntRange(0, 3).Draw(t, "join"), 1)[rapid.IntRange(0, 1).Draw(t, "leave"):]
		next, rep, err := Rebalance(r, nodes)
		require.NoError(t, err)
		checkLayout(t, next)
		least, before := 0, map[string]int{}
		for _, x := range r.owners {
			before[r.nodes[x].ID]++
		}
		lost := 0
		for id, n := range before {
			if next.Index(id) < 0 {
				lost += n
			}
		}
		short, over := 0, 0 // against the share rounded down, and up
		for _, n := range nodes {
			share := float64(3*q) / float64(len(nodes))
			short += max(0, int(math.Floor(share+1e-6))-before[n.ID])
			over += max(0, before[n.ID]-int(math.Ceil(share-1e-6)))
		}
		least = max(short, lost+over)
		require.LessOrEqual(t, gains(rep), least)
		require.GreaterOrEqual(t, gains(rep), lost)
	})
}

// The fewest moves are found by brute force in tiny rings.
func TestFewestMovesBrute(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := 1 << rapid.IntRange(0, 2).Draw(t, "log q")
		n := rapid.IntRange(1, 3).Draw(t, "n")
		nodes := drawNodes(t, 1)
		nodes = nodes[:min(len(nodes), 5)]
		r, err := New(q, n, nodes)
		require.NoError(t, err)
		other := drawNodes(t, 1)
		other = other[:min(len(other), 5)]
		next, rep, err := Rebalance(r, other)
		require.NoError(t, err)
		require.LessOrEqual(t, gains(rep), bruteMoves(r, next, false), "loads rounded down or up")
		require.GreaterOrEqual(t, gains(rep), bruteMoves(r, next, true), "loads give or take one")
	})
}

// bruteMoves tries all placements on the nodes of next.
func bruteMoves(old, next *Ring, loose bool) int {
	l := newLayout(next, old)
	for x, s := range l.share {
		if loose {
			l.shareFloor[x], l.shareCeil[x] = int(math.Ceil(s-1-epsilon)), int(math.Floor(s+1+epsilon))
		}
	}
	var rows [][]int32 // valid owner sets
	var grow func(row []int32, from int32)
	grow = func(row []int32, from int32) {
		if len(row) == l.ownersPerPartition {
			rows = append(rows, slices.Clone(row))
			return
		}
		for x := from; int(x) < len(l.nodes); x++ {
			if l.nodes[x].Weight > 0 && l.domains.canAddOwnerFromZone(row, l.domains.zone[x]) {
				grow(append(row, x), x+1)
			}
		}
	}
	grow(nil, 0)
	best := math.MaxInt
	held := make([]int, len(l.nodes))
	var place func(p, cost int)
	place = func(p, cost int) {
		if cost >= best {
			return
		}
		if p == l.partitions {
			for x := range held {
				if held[x] < l.shareFloor[x] || held[x] > l.shareCeil[x] {
					return
				}
			}
			best = cost
			return
		}
		for _, row := range rows {
			gain := 0
			for _, x := range row {
				held[x]++
				if l.assignmentCost(p, x) > 0 {
					gain++
				}
			}
			place(p+1, cost+gain)
			for _, x := range row {
				held[x]--
			}
		}
	}
	place(0, 0)
	return best
}
