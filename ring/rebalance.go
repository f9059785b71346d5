package ring

import (
	"fmt"
	"math"
	"slices"
)

// A Report describes what Rebalance changed.
type Report struct {
	// Moves lists the replicas that move, ordered by partition.
	Moves []Move
	// Unmet has one sentence for each placement goal that the nodes cannot meet.
	Unmet []string
}

// A Move is the transfer of one replica of a partition between two nodes. From is empty if the replica is added,
// and To is empty if it is removed.
type Move struct {
	Partition int
	From, To  string
}

// Rebalance assigns the partitions of old to nodes with the fewest possible moves. Every node ends up with its
// share of its data centre's replicas, give or take one, and replicas are spread over zones as evenly as possible.
// When a node joins, replicas normally move only to that node. If there are more zones than replicas, a few may
// also move between existing nodes.
//
// A node's share is proportional to its weight, with two limits: a node never holds a partition twice, and a zone
// never holds more replicas of a partition than an even spread allows. Report.Unmet names the nodes whose share
// does not match their weight as a result.
//
// A partition that keeps its owners also keeps their order, so both rings agree on its first owner.
//
// The result depends only on old and the set of nodes. Its epoch is one higher.
func Rebalance(old *Ring, nodes []Node) (*Ring, Report, error) { return Resize(old, nodes, old.n) }

// Resize is like Rebalance, but also changes the number of replicas per data centre.
func Resize(old *Ring, nodes []Node, replicas int) (*Ring, Report, error) {
	if err := checkPartitionsAndReplicas(old.Partitions(), replicas); err != nil {
		return nil, Report{}, err
	}
	nodes, err := sortNodes(nodes)
	if err != nil {
		return nil, Report{}, err
	}
	if old.epoch == math.MaxUint64 {
		return nil, Report{}, fmt.Errorf("ring: no epoch follows %d", old.epoch)
	}
	r, err := newRing(old.epoch+1, len(old.changed), replicas, nodes)
	if err != nil {
		return nil, Report{}, err
	}
	l := newLayout(r, old)
	l.balanceReplicas()
	r.owners = l.owners
	l.keepOwnerOrder()
	report := Report{Unmet: l.unmetConstraints(replicas)}
	for p := range r.changed {
		moves := partitionMoves(old, r, p)
		report.Moves = append(report.Moves, moves...)
		r.changed[p] = old.changed[p]
		if len(moves) > 0 {
			r.changed[p] = r.epoch
		}
	}
	r.balancePrimaryOwners()
	return r, report, nil
}

// Renewed returns a ring with the same placement and the next epoch. It marks every partition that the given nodes
// own as changed in that epoch, as if the nodes had been replaced. Unknown IDs are ignored.
func (r *Ring) Renewed(replacedNodeIDs ...string) (*Ring, error) {
	if r.epoch == math.MaxUint64 {
		return nil, fmt.Errorf("ring: no epoch follows %d", r.epoch)
	}
	next := *r
	next.epoch++
	next.changed = slices.Clone(r.changed)
	for p := range next.changed {
		if slices.ContainsFunc(r.Owners(p), func(x int32) bool { return slices.Contains(replacedNodeIDs, r.nodes[x].ID) }) {
			next.changed[p] = next.epoch
		}
	}
	return &next, nil
}

// Carry carries r's replica placement over to newEpoch, which must be at least r's epoch, and returns the new ring.
// The node list may differ from r's only in nodes of weight 0, which hold no data. lastChanged returns the epoch in
// which a partition's owners last changed.
func (r *Ring) Carry(newEpoch uint64, nodes []Node, lastChanged func(p int) uint64) (*Ring, error) {
	nodes, err := sortNodes(nodes)
	if err != nil {
		return nil, err
	}
	weighted := func(all []Node) []Node {
		return slices.DeleteFunc(slices.Clone(all), func(n Node) bool { return n.Weight == 0 })
	}
	if newEpoch < r.epoch || !slices.Equal(weighted(nodes), weighted(r.nodes)) {
		return nil, fmt.Errorf("ring: the placement of epoch %d does not fit these nodes in epoch %d; use Rebalance", r.epoch, newEpoch)
	}
	next, err := newRing(newEpoch, r.Partitions(), r.n, nodes)
	if err != nil {
		return nil, err
	}
	index := next.mapNodeIndexes(r)
	next.owners = make([]int32, len(r.owners))
	for i, x := range r.owners {
		next.owners[i] = index[x]
	}
	for p := range next.changed {
		next.changed[p] = min(max(lastChanged(p), 1), newEpoch)
	}
	return next, nil
}

// keepOwnerOrder moves each remaining owner back to its old position in the preference list, so that as few
// partitions as possible get a new preferred owner.
func (l *layout) keepOwnerOrder() {
	for p := range l.partitions {
		row := l.ownersOf(p)
		old := l.oldOwners(p)
		for i := range min(len(row), len(old)) {
			if j := slices.Index(row, old[i]); j >= 0 {
				row[i], row[j] = row[j], row[i]
			}
		}
	}
}

// partitionMoves pairs the owners that partition p lost with the owners that it gained.
func partitionMoves(old, r *Ring, p int) []Move {
	has := func(r *Ring, p int, id string) bool {
		return slices.ContainsFunc(r.Owners(p), func(x int32) bool { return r.nodes[x].ID == id })
	}
	var moves []Move
	for _, x := range old.Owners(p) {
		if id := old.nodes[x].ID; !has(r, p, id) {
			moves = append(moves, Move{Partition: p, From: id})
		}
	}
	gained := 0
	for _, x := range r.Owners(p) {
		id := r.nodes[x].ID
		if has(old, p, id) {
			continue
		}
		if gained == len(moves) {
			moves = append(moves, Move{Partition: p})
		}
		moves[gained].To = id
		gained++
	}
	return moves
}

// unmetConstraints describes the placement goals that the nodes cannot meet.
func (l *layout) unmetConstraints(replicas int) []string {
	var s []string
	d := l.domains
	names := make([]string, len(d.replicas))
	weights := make([]float64, len(d.replicas)) // total weight of each data centre
	for i, replicas := range l.nodes {
		c := d.dc[d.zone[i]]
		names[c] = replicas.DataCenter
		weights[c] += replicas.Weight
	}
	for c, r := range d.replicas {
		if r == 0 {
			continue // This data centre holds no data.
		}
		where := ""
		if r < l.ownersPerPartition {
			where = fmt.Sprintf(" in data centre %q", names[c])
		}
		if r < replicas {
			s = append(s, fmt.Sprintf("%d replicas are wanted%s, but only %d nodes hold data", replicas, where, r))
		}
		zones, maxPerZone := 0, 0
		for z, dc := range d.dc {
			if int(dc) == c {
				zones++
				maxPerZone = max(maxPerZone, d.zoneHi[z])
			}
		}
		if zones > 1 && maxPerZone > 1 {
			s = append(s, fmt.Sprintf("%d replicas do not fit into distinct zones%s: some hold %d", r, where, maxPerZone))
		}
	}
	for i, replicas := range l.nodes {
		c := d.dc[d.zone[i]]
		if asked := float64(replicas.Weight / weights[c] * float64(l.partitions*d.replicas[c])); math.Abs(asked-l.share[i]) > 1 {
			s = append(s, fmt.Sprintf("node %s: its weight asks for %.0f replicas, the spread allows %.0f", replicas.ID, asked, l.share[i]))
		}
	}
	return s
}
