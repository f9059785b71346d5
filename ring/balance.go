package ring

import (
	"math"
	"slices"
)

// balanceReplicas evens out the replicas among the nodes. A node's share is the possibly fractional number of
// replicas that it should hold. Afterwards, each node's replica count differs from its share by at most one.
//
// It solves a minimum-cost flow problem by successive shortest paths (Ahuja, Magnanti, Orlin: Network Flows,
// section 9.7), taking many equally short paths at a time. A path x -> y -> z transfers one partition from x to y
// and another from y to z. The cost of an edge is the cost of y's replica minus the cost of x's. A replica that a
// node held in the old ring is free, so an edge that undoes an earlier transfer can be negative.
//
// The result needs no more moves than any placement that gives each node its rounded share (see
// layout.shareFloor). To avoid a move to an existing node, the result may leave a node one replica away from its
// rounded share.
//
// The algorithm requires a graph without negative cycles. There are none at first, because assignMissingOwners gives
// each partition its cheapest owners regardless of load, and using shortest paths creates none. A solution exists
// because the shares are a fractional solution, and a flow with nested limits (node, zone, data centre) can be made
// integral.
func (l *layout) balanceReplicas() {
	l.assignMissingOwners()
	joiners := l.staggerTransfersToNewNodes()
	f := &minCostFlowBalancer{
		layout:     l,
		joiners:    joiners,
		dist:       make([]int64, len(l.nodes)),
		next:       make([]int, len(l.nodes)),
		candidates: make([][]int32, len(l.domains.dc)),
	}
	held := func(x int32) int { return len(l.held[x]) }
	// First bring each node towards its target replica count using only cheap moves. A move is cheap if it goes to
	// a joining node, or if the replica has to move anyway.
	f.moveReplicas(moveCost,
		func(x int32) bool { return held(x) > l.shareCeil[x] },
		func(x int32) bool { return held(x) < l.shareCeil[x] })
	f.moveReplicas(moveCost,
		func(x int32) bool { return held(x) > l.shareFloor[x] },
		func(x int32) bool { return held(x) < l.shareFloor[x] })
	// Then also move replicas between existing nodes, but only for nodes that are more than one replica off their
	// target count.
	maxLoad := func(x int32) int { return int(math.Floor(l.share[x] + 1 + epsilon)) }
	minLoad := func(x int32) int { return int(math.Ceil(l.share[x] - 1 - epsilon)) }
	f.moveReplicas(unreached,
		func(x int32) bool { return held(x) > maxLoad(x) },
		func(x int32) bool { return held(x) < l.shareCeil[x] })
	f.moveReplicas(unreached,
		func(x int32) bool { return held(x) > l.shareFloor[x] },
		func(x int32) bool { return held(x) < minLoad(x) })
}

// staggerTransfersToNewNodes rotates each existing node's list of partitions by a different amount when several
// nodes join. A node gives partitions away in list order. Without the rotation, all nodes would give away the same
// partitions, and every replica of those partitions would move at once. Shuffling would also work, but adjacent
// partitions are cheaper to move and scan.
//
// It returns the joining nodes, or nil if fewer than two join or there are no existing nodes.
func (l *layout) staggerTransfersToNewNodes() (joiners []int32) {
	var old [][]int32
	for x, n := range l.nodes {
		switch {
		case n.Weight == 0:
		case l.newReplicaCost[x] == moveCostToExistingNode:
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

// A minCostFlowBalancer holds the state of the shortest-path searches that balance a layout.
type minCostFlowBalancer struct {
	*layout
	// canGive reports whether node x has a replica to spare. canTake reports whether it has room for another
	// replica.
	canGive, canTake func(x int32) bool
	// joiners lists the nodes that are being added to the ring. It is nil unless there are several.
	joiners []int32
	// dist is the length of the shortest path to each node from any node with a replica to spare. A length combines
	// the path's cost with its number of hops, which breaks ties.
	dist []int64
	// takerDist is the length of the shortest path from a node with a replica to spare to a node with room for one.
	takerDist int64
	// reachable lists the nodes that the last shortest-path search reached.
	reachable []int32
	// next holds, for each node, the index in its partition list of the first partition that it has not yet tried
	// to give away.
	next []int
	// candidates is scratch space for relaxEdges. It lists, by zone, the nodes whose distance might still be
	// lowered.
	candidates [][]int32
}

// moveReplicas moves replicas from the nodes that satisfy canGive to those that satisfy canTake. It stops when the
// cheapest move costs more than maxCost.
func (f *minCostFlowBalancer) moveReplicas(maxCost int64, canGive, canTake func(x int32) bool) {
	f.canGive = canGive
	f.canTake = canTake
	for f.findShortestPaths() && f.takerDist/pathCostScale <= maxCost {
		moved := false
		for x := range int32(len(f.nodes)) {
			for f.dist[x] == 0 && f.canGive(x) && f.moveReplicaAlongShortestPath(x) {
				moved = true
			}
		}
		if !moved {
			panic("ring: a shortest path cannot be walked")
		}
	}
}

// findShortestPaths computes each node's distance from the nodes that have a replica to spare, using the
// queue-based Bellman-Ford algorithm. It reports whether a node with room for a replica is reachable.
func (f *minCostFlowBalancer) findShortestPaths() (foundRecipient bool) {
	var queue []int32
	queued := make([]bool, len(f.nodes))
	for i := range f.dist {
		f.dist[i] = unreached
		f.next[i] = 0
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
		f.relaxEdges(x, func(y int32, dist int64) {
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
		if d < unreached {
			// Include nodes that are farther away than the destination. Edges may be negative, so a shortest path
			// can pass through them.
			f.reachable = append(f.reachable, int32(i))
		}
	}
	return true
}

// edgeLength converts a cost to an edge length, such that paths compare by cost first and by number of hops second.
func edgeLength(cost int64) int64 { return cost*pathCostScale + costPerHop }

// relaxEdges examines the edges that leave node x, and calls update for each node to which it finds a shorter path.
func (f *minCostFlowBalancer) relaxEdges(x int32, update func(y int32, dist int64)) {
	// First examine the flow graph's backward edges, which undo a move by returning a partition to its old owner.
	for _, p := range f.held[x] {
		for _, y := range f.oldOwners(int(p)) {
			if y < 0 {
				continue
			}
			if d := f.dist[x] + edgeLength(-f.assignmentCost(int(p), x)); d < f.dist[y] && f.canTransfer(int(p), x, y) {
				update(y, d)
			}
		}
	}
	// Then examine the edges that give a partition to a new owner. loss is the cost saved when x gives up its
	// replica. The first pass covers the replicas that x gained in this rebalancing. The second covers those that x
	// held in the old ring, which save nothing.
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
			if f.assignmentCost(int(p), x) != loss {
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

// canTransfer reports whether a replica of partition p may move between the two nodes.
func (f *minCostFlowBalancer) canTransfer(p int, from, to int32) bool {
	row := f.ownersOf(p)
	return !slices.Contains(row, to) && f.domains.canReplaceOwner(row, from, f.domains.zone[to])
}

// moveReplicaAlongShortestPath relieves node x of one replica, and reports whether it succeeded. Each node on a
// shortest path passes a replica to the next, up to a node with room. Dead ends are skipped until the next search.
//
// Each transfer is checked against the placement rules on its own. That is enough on a shortest path: if two
// transfers of one partition broke a rule together, a single direct transfer could replace them, and the path would
// not be the shortest.
func (f *minCostFlowBalancer) moveReplicaAlongShortestPath(x int32) bool {
	if f.dist[x] == f.takerDist && f.canTake(x) {
		return true
	}
	for ; f.next[x] < len(f.held[x]); f.next[x]++ {
		p := int(f.held[x][f.next[x]])
		loss := f.assignmentCost(p, x)
		first := f.preferredRecipientIndex(p, x)
		for i := range f.reachable {
			y := f.reachable[(first+i)%len(f.reachable)]
			ahead := f.dist[y] - f.dist[x]
			if ahead != edgeLength(f.newReplicaCost[y]-loss) && ahead != edgeLength(-loss) {
				continue
			}
			if ahead == edgeLength(f.assignmentCost(p, y)-loss) && f.canTransfer(p, x, y) && f.moveReplicaAlongShortestPath(y) {
				f.transferReplica(p, x, y)
				return true
			}
		}
	}
	return false
}

// ringSections is the number of equal arcs into which the ring is divided when several nodes join at once. An
// existing node prefers one joining node per arc, which spreads its partitions over the joining nodes.
const ringSections = 256

// preferredRecipientIndex picks the node to which donor first offers partition p, as an index into f.reachable.
//
// When several nodes join, the choice is pseudo-random, so that each donor gives data to many of them. Otherwise
// repeated growth would form small groups of nodes that share data only with each other. One small group would then
// bear the whole load of a failed node.
func (f *minCostFlowBalancer) preferredRecipientIndex(p int, donor int32) int {
	if f.joiners == nil {
		return 0
	}
	draw := hashPair(uint64(p)*ringSections/uint64(f.partitions), uint64(donor))
	place, _ := slices.BinarySearch(f.reachable, f.joiners[draw%uint64(len(f.joiners))])
	return place
}

// transferReplica moves a replica of partition p between two nodes. It requires that f.next[from] is the index of p
// in f.held[from], which saves searching for p.
func (f *minCostFlowBalancer) transferReplica(p int, from, to int32) {
	row := f.ownersOf(p)
	row[slices.Index(row, from)] = to
	h := f.held[from]
	h[f.next[from]] = h[len(h)-1]
	f.held[from] = h[:len(h)-1]
	f.held[to] = append(f.held[to], int32(p))
}
