//go:build system || invariants

package scaletest

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// advance gives the epochs from e to its goals, if all members are well.
func advance(t *testing.T, e *topology.Epoch) []*topology.Epoch {
	if e.Settled() {
		return []*topology.Epoch{e}
	}
	next, waiting := e.Advance(slices.Repeat([]topology.Report{{Answered: true}}, len(e.Members)), 1)
	require.NotNil(t, next, waiting)
	return append([]*topology.Epoch{e}, advance(t, next)...)
}

// carryOut gives the last epoch of a change, and how many partitions are streamed: by each, and all.
func carryOut(t *testing.T, e *topology.Epoch, w wish) (last *topology.Epoch, toStream map[string]int, all int) {
	e, err := w(e)
	require.NoError(t, err)
	toStream = map[string]int{}
	for _, last = range advance(t, e) {
		for p := range last.Ring.Partitions() {
			for _, i := range last.Streamers(p) {
				toStream[last.Members[i].ID]++
				all++
			}
		}
	}
	return last, toStream, all
}

func loads(r *ring.Ring) []int {
	held := make([]int, len(r.Nodes()))
	for p := range r.Partitions() {
		for _, i := range r.Owners(p) {
			held[i]++
		}
	}
	return held
}

// shares is the fair number of partitions of a node, by zone. Of N or more zones, none has a
// partition twice.
func shares(r *ring.Ring) map[string]float64 {
	sizes, share := map[string]float64{}, map[string]float64{}
	for _, n := range r.Nodes() {
		sizes[n.Zone]++
	}
	replicas, nodes := float64(r.Partitions()*r.N()), float64(len(r.Nodes()))
	for _, zone := range slices.SortedFunc(maps.Keys(sizes), func(a, b string) int { return cmp.Compare(sizes[b], sizes[a]) }) {
		if share[zone] = replicas / nodes; len(sizes) >= r.N() {
			share[zone] = min(share[zone], float64(r.Partitions())/sizes[zone])
		}
		replicas, nodes = replicas-share[zone]*sizes[zone], nodes-sizes[zone]
	}
	return share
}

// leastForLeave is how many replicas must move when the first node leaves: its own, and what
// zones are due beyond those of its partitions that they do not have yet.
func leastForLeave(before, after *ring.Ring) float64 {
	held, share, due := loads(before), shares(after), map[string]float64{}
	for i, n := range after.Nodes() {
		due[n.Zone] += math.Floor(share[n.Zone]) - float64(held[i+1])
	}
	least := float64(held[0])
	for zone, more := range due {
		free := before.Select(func(p int) bool {
			return slices.Contains(before.Owners(p), 0) &&
				(len(due) < before.N() || !slices.ContainsFunc(before.Owners(p), func(i int32) bool { return i > 0 && before.Nodes()[i].Zone == zone }))
		})
		least += max(more-float64(free.Len()), 0)
	}
	return least
}

// fullest is the highest load over the share, among shares of at least 20 partitions.
func fullest(r *ring.Ring) (worst float64) {
	share := shares(r)
	for i, held := range loads(r) {
		if s := share[r.Nodes()[i].Zone]; s >= 20 {
			worst = max(worst, float64(held)/s)
		}
	}
	return worst
}

// A join or a leave moves hardly more than it must, and leaves the nodes even.
func TestPlacement(t *testing.T) {
	for _, zones := range []int{1, 3, 5} {
		var joined, left, load, strays float64
		for _, nodes := range effort.ChooseByLevel([]int{10}, []int{7, 100}, []int{3, 4, 5, 7, 10, 25, 50, 100, 200, 500, 610, 1000}) {
			e := founded(t, effort.ChooseByLevel(512, 4096, 4096), 3, firstMembers(max(nodes, zones), zones))
			for turn := range effort.ChooseByLevel(1, 1, 3) {
				m := numbered(1500+turn, zones)
				grown, toStream, all := carryOut(t, e, func(e *topology.Epoch) (*topology.Epoch, error) { return e.Admit(m) })
				joined = max(joined, float64(all)/math.Floor(shares(grown.Ring)[m.Zone]))
				strays = max(strays, 1-float64(toStream[m.ID])/float64(all))

				e, _, all = carryOut(t, grown, leave(grown.Members[0].ID))
				left = max(left, float64(all)/leastForLeave(grown.Ring, e.Ring))
				load = max(load, fullest(grown.Ring), fullest(e.Ring))
			}
		}
		t.Logf("%d zones, at worst: moved over the least, join %.3f, leave %.3f; not to the joiner %.2f %%; load over share %.3f", zones, joined, left, 100*strays, load)
		require.LessOrEqual(t, max(joined, left, load), 1.05)
		require.Zero(t, strays)
	}
}

// An epoch grows with the sum of partitions and members, not with their product.
func TestEpochSize(t *testing.T) {
	const q = 4096
	for _, nodes := range effort.ChooseByLevel([]int{100}, []int{100}, []int{100, 500, 1000}) {
		e, err := founded(t, q, 3, firstMembers(nodes-1, 3)).Admit(numbered(nodes-1, 3))
		require.NoError(t, err)
		epochs := advance(t, e)
		moving, _ := epochs[1].AppendBinary(nil)
		atRest, _ := epochs[2].AppendBinary(nil)
		require.Less(t, len(atRest), 8*q+80*nodes)
		require.Less(t, len(moving), 2*len(atRest))

		r, groups, peers := epochs[2].Ring, map[string]bool{}, map[[2]int32]bool{}
		for p := range q {
			o := slices.Sorted(slices.Values(r.Owners(p)))
			groups[fmt.Sprint(o)] = true
			for i := range o {
				peers[[2]int32{o[i], o[(i+1)%3]}], peers[[2]int32{o[(i+1)%3], o[i]}] = true, true
			}
		}
		t.Logf("%4d nodes: an epoch has %d bytes, in a move %d; %d groups of owners, %d peers a node; the fullest has %d partitions of a mean %.1f",
			nodes, len(atRest), len(moving), len(groups), len(peers)/nodes, slices.Max(loads(r)), 3*q/float64(nodes))
	}
}
