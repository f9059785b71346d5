package ring

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// A layout is an assignment of partitions to nodes that is still being computed.
type layout struct {
	partitions, ownersPerPartition int
	nodes                          []Node
	domains                        *failureDomains
	// share is the number of replicas that each node should hold.
	share []float64
	// shareFloor and shareCeil are each node's target replica count, rounded down and up.
	shareFloor, shareCeil []int

	// owners is a table of node indexes with one fixed-size row per partition. Each row is filled from the left.
	owners []int32
	// ownerCount is the number of owners assigned to each partition so far.
	ownerCount []int
	// held lists the partitions that each node owns.
	held [][]int32

	// oldRows holds each partition's owners in the old ring, with -1 for nodes that no longer hold data.
	oldRows     []int32
	oldRowWidth int
	// newReplicaCost is, for each node, the cost of giving it a replica that it did not hold before.
	newReplicaCost []int64
}

// These constants define the cost that rebalancing minimizes. Moving a replica to an existing node costs slightly
// more than moving it to a joining node. Among plans with equally many moves, this favours moves to joining nodes.
const (
	moveCost               = 1 << 22
	moveCostToExistingNode = moveCost + 1
	costPerHop             = 1
	// pathCostScale makes the shortest-path search in balanceReplicas compare paths by cost first and by hop count
	// second. A path's length is cost*pathCostScale + hops, and hops is always below pathCostScale.
	pathCostScale = 1 << 13
	unreached     = math.MaxInt64
	epsilon       = 1e-6
)

// newLayout returns a layout for r that starts with the owners of old, or with no owners if old is nil.
func newLayout(r *Ring, old *Ring) *layout {
	q := len(r.changed)
	l := &layout{
		partitions: q, ownersPerPartition: r.r, nodes: r.nodes,
		domains:        newFailureDomains(r.nodes, r.zone, r.n),
		owners:         make([]int32, q*r.r),
		ownerCount:     make([]int, q),
		held:           make([][]int32, len(r.nodes)),
		newReplicaCost: make([]int64, len(r.nodes)),
	}
	l.share = l.domains.replicaShares(r.nodes, q)
	for i, s := range l.share {
		l.shareFloor = append(l.shareFloor, int(math.Floor(s+epsilon)))
		l.shareCeil = append(l.shareCeil, int(math.Ceil(s-epsilon)))
		l.newReplicaCost[i] = moveCost
	}
	if old != nil {
		l.keepOldOwners(r, old)
	}
	l.roundReplicaTargets()
	return l
}

// keepOldOwners starts the layout with the old ring's owners. It leaves out nodes that no longer hold data, and
// owners that would put too many replicas in one zone or data centre.
func (l *layout) keepOldOwners(r, old *Ring) {
	index := make([]int32, len(old.nodes))
	for i, n := range old.nodes {
		index[i] = int32(r.Index(n.ID))
		if x := index[i]; x >= 0 {
			if n.Weight > 0 {
				l.newReplicaCost[x] = moveCostToExistingNode
			}
			if r.nodes[x].Weight == 0 {
				index[i] = -1
			}
		}
	}
	l.oldRowWidth = old.r
	l.oldRows = make([]int32, len(old.owners))
	for i, x := range old.owners {
		l.oldRows[i] = index[x]
	}
	for p := range l.partitions {
		for _, x := range l.oldOwners(p) {
			if x >= 0 && l.domains.canAddOwnerFromZone(l.ownersOf(p), l.domains.zone[x]) {
				l.addOwner(p, x)
			}
		}
	}
}

// roundReplicaTargets rounds each node's target number of replicas up or down, without changing the total of its
// zone. Rounding each node separately would shift replicas between zones, and the next join would have to move them
// back.
//
// It applies only to zones that may hold a range of totals, and whose target is at either end of that range.
//
// Nodes that already hold more replicas are rounded up first. On a tie, joining nodes go first.
func (l *layout) roundReplicaTargets() {
	d := l.domains
	for z := range d.dc {
		sum, floor := 0.0, 0
		var fractional []int32
		for x, n := range l.nodes {
			if n.Weight == 0 || d.zone[x] != int32(z) {
				continue
			}
			sum += l.share[x]
			floor += l.shareFloor[x]
			if l.shareCeil[x] > l.shareFloor[x] {
				fractional = append(fractional, int32(x))
			}
		}
		zoneMin := float64(l.partitions * d.zoneLo[z])
		zoneMax := float64(l.partitions * d.zoneHi[z])
		if zoneMin == zoneMax || (sum > zoneMin+epsilon && sum < zoneMax-epsilon) {
			continue
		}
		slices.SortStableFunc(fractional, func(x, y int32) int {
			return cmp.Or(cmp.Compare(len(l.held[y])-l.shareFloor[y], len(l.held[x])-l.shareFloor[x]),
				cmp.Compare(l.newReplicaCost[x], l.newReplicaCost[y]))
		})
		for i, x := range fractional {
			if i < int(math.Round(sum))-floor {
				l.shareFloor[x] = l.shareCeil[x]
			} else {
				l.shareCeil[x] = l.shareFloor[x]
			}
		}
	}
}

// ownersOf returns the owners assigned to partition p so far.
func (l *layout) ownersOf(p int) []int32 {
	return l.owners[p*l.ownersPerPartition : p*l.ownersPerPartition+l.ownerCount[p]]
}

// oldOwners returns the owners of the partition in the old ring.
func (l *layout) oldOwners(partition int) []int32 {
	return l.oldRows[partition*l.oldRowWidth : (partition+1)*l.oldRowWidth]
}

func (l *layout) addOwner(p int, x int32) {
	l.owners[p*l.ownersPerPartition+l.ownerCount[p]] = x
	l.ownerCount[p]++
	l.held[x] = append(l.held[x], int32(p))
}

// assignmentCost returns the cost of making node x an owner of partition p.
func (l *layout) assignmentCost(p int, x int32) int64 {
	if slices.Contains(l.oldOwners(p), x) {
		return 0
	}
	return l.newReplicaCost[x]
}

// assignClockwise makes the initial assignment. Each node gets virtual nodes in proportion to its share, spaced
// evenly around the circle with a jitter derived from its ID. A partition goes to the first nodes in clockwise
// order that the failure domains allow.
func (l *layout) assignClockwise() {
	type virtualNode struct {
		at   float64
		node int32
	}
	var circle []virtualNode
	for x, n := range l.nodes {
		count := int(l.share[x]/float64(l.ownersPerPartition) + 0.5)
		seed := xxhash.Sum64String(n.ID)
		for k := range count {
			jitter := float64(hashPair(seed, uint64(k))>>11) / (1 << 53)
			circle = append(circle, virtualNode{(float64(k) + jitter) / float64(count), int32(x)})
		}
	}
	slices.SortFunc(circle, func(a, b virtualNode) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.node, b.node))
	})
	if len(circle) == 0 {
		return
	}
	for p := range l.partitions {
		start := scaleIndex(p, len(circle), l.partitions)
		for i := 0; i < len(circle) && l.ownerCount[p] < l.ownersPerPartition; i++ {
			x := circle[(start+i)%len(circle)].node
			if !slices.Contains(l.ownersOf(p), x) && l.domains.canAddOwnerFromZone(l.ownersOf(p), l.domains.zone[x]) {
				l.addOwner(p, x)
			}
		}
	}
}

// scaleIndex returns i * newLen / oldLen. It uses int64 because the product can overflow 32 bits.
func scaleIndex(i, newLen, oldLen int) int { return int(int64(i) * int64(newLen) / int64(oldLen)) }

// assignMissingOwners adds owners to every partition that has too few, within the zone and data centre limits. It
// prefers joining nodes, and then the node furthest below its target replica count.
//
// This greedy choice gives each partition its cheapest owners, but may leave the load unbalanced. An early choice
// never rules out a cheaper result, because the limits are nested: each zone lies within one data centre.
func (l *layout) assignMissingOwners() {
	fits := make([]bool, len(l.domains.dc))
	for p := range l.partitions {
		for l.ownerCount[p] < l.ownersPerPartition {
			for z := range fits {
				fits[z] = l.domains.canAddOwnerFromZone(l.ownersOf(p), int32(z))
			}
			best := int32(-1)
			bestMissing := 0.0
			bestDraw := uint64(0)
			for i, n := range l.nodes {
				x := int32(i)
				if n.Weight == 0 || !fits[l.domains.zone[x]] || slices.Contains(l.ownersOf(p), x) {
					continue
				}
				missing := (l.share[x] - float64(len(l.held[x]))) / l.share[x]
				draw := hashPair(uint64(p), uint64(x))
				switch {
				case best < 0 || l.newReplicaCost[x] < l.newReplicaCost[best]:
				case l.newReplicaCost[x] > l.newReplicaCost[best]:
					continue
				case missing < bestMissing || (missing == bestMissing && draw < bestDraw):
					continue
				}
				best = x
				bestMissing = missing
				bestDraw = draw
			}
			l.addOwner(p, best)
		}
	}
}

func hashPair(a, b uint64) uint64 {
	var w [16]byte
	binary.LittleEndian.PutUint64(w[:8], a)
	binary.LittleEndian.PutUint64(w[8:], b)
	return xxhash.Sum64(w[:])
}
