package ring

import (
	"math"
	"slices"
)

// balance moves replicas until every node holds its share, give or take one.
//
// It is a minimum-cost flow, solved by successive shortest paths (Ahuja, Magnanti,
// Orlin: Network Flows, section 9.7), many equally short ones at a time. A path
// x -> y -> z hands one partition of x to y and another of y to z. A step costs what
// y's replica would cost less what x's did; one that a node held before costs
// nothing, so a step may be negative: it undoes an earlier one.
//
// No placement that meets the rounded shares needs fewer moves, and one step further
// off is left alone where only a move to an old node would help. After fill each row
// costs the least it can, whatever the loads; so no cycle of steps has a negative cost,
// and shortest paths keep it so. A solution exists because the shares themselves are a
// fractional one and the bounds are nested (node, zone, data centre), for which a flow
// can be made integral.
func (l *layout) balance() {
	l.fillEmptySlots()
	joiners := l.staggerOldNodes()
	f := &minCostFlow{layout: l, joiners: joiners, dist: make([]int64, len(l.nodes)), next: make([]int, len(l.nodes)), candidates: make([][]int32, len(l.domains.dc))}
	held := func(x int32) int { return len(l.held[x]) }
	// To new nodes, and for what has to move anyway, until shares are met when rounded.
	f.moveReplicas(moveCost, func(x int32) bool { return held(x) > l.hi[x] }, func(x int32) bool { return held(x) < l.hi[x] })
	f.moveReplicas(moveCost, func(x int32) bool { return held(x) > l.lo[x] }, func(x int32) bool { return held(x) < l.lo[x] })
	// To old nodes only for what is off by more than 1.
	maxLoad := func(x int32) int { return int(math.Floor(l.share[x] + 1 + epsilon)) }
	minLoad := func(x int32) int { return int(math.Ceil(l.share[x] - 1 - epsilon)) }
	f.moveReplicas(unreached, func(x int32) bool { return held(x) > maxLoad(x) }, func(x int32) bool { return held(x) < l.hi[x] })
	f.moveReplicas(unreached, func(x int32) bool { return held(x) > l.lo[x] }, func(x int32) bool { return held(x) < minLoad(x) })
}

// staggerOldNodes has each old node begin at another place of the ring with what it gives away, if several
// nodes join. Otherwise all would give the same partitions, and the joiners would get every replica of those.
// A shuffle would do that too, but neighbouring partitions are cheaper to move and to scan.
// It returns the joiners if there is such a choice.
func (l *layout) staggerOldNodes() (joiners []int32) {
	var old [][]int32
	for x, n := range l.nodes {
		switch {
		case n.Weight == 0:
		case l.newReplicaCost[x] == moveCostOld:
			old = append(old, l.held[x])
		default:
			joiners = append(joiners, int32(x))
		}
	}
	if len(joiners) < 2 || len(old) == 0 {
		return nil
	}
	for i, held := range old {
		first := scaleIndex(i, len(held), len(old))
		copy(held, slices.Concat(held[first:], held[:first]))
	}
	return joiners
}

type minCostFlow struct {
	*layout
	canGive, canTake func(x int32) bool // may end with one replica less, more
	joiners          []int32            // see firstCandidate
	dist             []int64            // cost of the cheapest path from a giver, in units with room for its length
	takerDist        int64              // dist of the nearest taker
	reachable        []int32            // nodes that a path may visit
	next             []int              // per node, the first of its partitions not yet tried
	candidates       [][]int32          // scratch: nodes that may come nearer, by zone
}

// moveReplicas moves replicas from nodes that give to nodes that take, as long as none costs
// more than limit.
func (f *minCostFlow) moveReplicas(limit int64, gives, takes func(x int32) bool) {
	f.canGive = gives
	f.canTake = takes
	for f.findShortestPaths() && f.takerDist/hopsPerUnit <= limit {
		moved := false
		for x := range int32(len(f.nodes)) {
			for f.dist[x] == 0 && f.canGive(x) && f.pushReplica(x) {
				moved = true
			}
		}
		if !moved {
			panic("ring: a shortest path cannot be walked")
		}
	}
}

// findShortestPaths computes dist by label correction. It reports whether a taker is reachable.
func (f *minCostFlow) findShortestPaths() bool {
	var queue []int32
	queued := make([]bool, len(f.nodes))
	for i := range f.dist {
		f.dist[i], f.next[i] = unreached, 0
		if f.canGive(int32(i)) {
			f.dist[i] = 0
			queue = append(queue, int32(i))
			queued[i] = true
		}
	}
	for len(queue) > 0 {
		x := queue[0]
		queue = queue[1:]
		queued[x] = false
		f.relax(x, func(y int32, dist int64) {
			f.dist[y] = dist
			if !queued[y] {
				queued[y] = true
				queue = append(queue, y)
			}
		})
	}
	f.takerDist = unreached
	for i, d := range f.dist {
		if d < f.takerDist && f.nodes[i].Weight > 0 && f.canTake(int32(i)) {
			f.takerDist = d
		}
	}
	if f.takerDist == unreached {
		return false
	}
	f.reachable = f.reachable[:0]
	for i, d := range f.dist {
		if d < unreached { // further away than goal, too: steps may be negative
			f.reachable = append(f.reachable, int32(i))
		}
	}
	return true
}

// edgeLength is the length of the step that costs cost.
func edgeLength(cost int64) int64 { return cost*hopsPerUnit + costPerHop }

// relax calls nearer for each node that a step from x brings nearer.
func (f *minCostFlow) relax(x int32, update func(y int32, dist int64)) {
	// Steps back: y held the partition before.
	for _, p := range f.held[x] {
		for _, y := range f.oldOwners(int(p)) {
			if y < 0 {
				continue
			}
			if d := f.dist[x] + edgeLength(-f.cost(int(p), x)); d < f.dist[y] && f.canTransfer(int(p), x, y) {
				update(y, d)
			}
		}
	}
	// Steps ahead, from partitions that are new to x and from those that are not.
	for _, loss := range [...]int64{f.newReplicaCost[x], 0} {
		left := 0
		for z := range f.candidates {
			f.candidates[z] = f.candidates[z][:0]
		}
		for i, n := range f.nodes {
			y := int32(i)
			if n.Weight > 0 && y != x && f.dist[x]+edgeLength(f.newReplicaCost[y]-loss) < f.dist[y] {
				z := f.domains.zone[y]
				f.candidates[z] = append(f.candidates[z], y)
				left++
			}
		}
		for _, p := range f.held[x] {
			if left == 0 {
				break
			}
			if f.cost(int(p), x) != loss {
				continue
			}
			row := f.ownersOf(int(p))
			for z, c := range f.candidates {
				if len(c) == 0 || !f.domains.canReplaceOwner(row, x, int32(z)) {
					continue
				}
				rest := c[:0]
				for _, y := range c {
					if slices.Contains(row, y) {
						rest = append(rest, y)
						continue
					}
					update(y, f.dist[x]+edgeLength(f.newReplicaCost[y]-loss))
					left--
				}
				f.candidates[z] = rest
			}
		}
	}
}

// canTransfer reports whether x may hand p to y.
func (f *minCostFlow) canTransfer(p int, x, y int32) bool {
	row := f.ownersOf(p)
	return !slices.Contains(row, y) && f.domains.canReplaceOwner(row, x, f.domains.zone[y])
}

// pushReplica moves one replica along a shortest path from x to a taker. A partition that
// leads nowhere is not tried again before the next search.
//
// The steps of one path do not disturb each other: two of them inside one partition
// that did could be replaced by one, and the path would be shorter.
func (f *minCostFlow) pushReplica(x int32) bool {
	if f.dist[x] == f.takerDist && f.canTake(x) {
		return true
	}
	for ; f.next[x] < len(f.held[x]); f.next[x]++ {
		p := int(f.held[x][f.next[x]])
		loss := f.cost(p, x)
		first := f.firstCandidate(p, x)
		for i := range f.reachable {
			y := f.reachable[(first+i)%len(f.reachable)]
			ahead := f.dist[y] - f.dist[x]
			if ahead != edgeLength(f.newReplicaCost[y]-loss) && ahead != edgeLength(-loss) {
				continue
			}
			if ahead == edgeLength(f.cost(p, y)-loss) && f.canTransfer(p, x, y) && f.pushReplica(y) {
				f.transfer(p, x, y)
				return true
			}
		}
	}
	return false
}

// ringSections is into how many parts the ring is cut for firstCandidate.
const ringSections = 256

// firstCandidate gives the place in layer of the node to which x offers p first. Among several joiners it
// changes with each stretch of the ring. If each old node filled one joiner, a cluster that keeps doubling
// would consist of small groups that share data only with each other, and so bear a failure alone.
func (f *minCostFlow) firstCandidate(p int, x int32) int {
	if f.joiners == nil {
		return 0
	}
	draw := hashPair(uint64(p)*ringSections/uint64(f.q), uint64(x))
	place, _ := slices.BinarySearch(f.reachable, f.joiners[draw%uint64(len(f.joiners))])
	return place
}

// transfer replaces x, at its partition next[x], by y.
func (f *minCostFlow) transfer(p int, x, y int32) {
	row := f.ownersOf(p)
	row[slices.Index(row, x)] = y
	h := f.held[x]
	h[f.next[x]] = h[len(h)-1]
	f.held[x] = h[:len(h)-1]
	f.held[y] = append(f.held[y], int32(p))
}
