package ring

import (
	"fmt"
	"math"
	"slices"
)

// A Report says what a Rebalance changed.
type Report struct {
	Moves []Move   // replicas that change place, by partition
	Unmet []string // wishes that the nodes cannot meet, one sentence each
}

// A Move is one replica of a partition that goes from one node to another. From is
// empty for an additional replica, To for one that is given up.
type Move struct {
	Partition int
	From, To  string
}

// Rebalance places the partitions of old on nodes, with the fewest possible moves:
// every node ends up with its share of its data centre's replicas, give or take one, and
// these are spread over zones as evenly as they allow. When a node joins, replicas move to
// it only, as long as that suffices: it does unless there are more zones than replicas,
// where a few may have to change places between old nodes.
//
// The share is in proportion to the weight, as far as the spread allows: a node never
// holds a partition twice, and a zone never more of a partition than its due, even if
// its nodes then hold less than their weight asks for. Report.Unmet names such nodes.
//
// Where the owners stay, so does their order: whoever asks the first one by either ring asks
// the same node.
//
// The result is a function of old and the set of nodes. Its epoch is one higher.
func Rebalance(old *Ring, nodes []Node) (*Ring, Report, error) { return Resize(old, nodes, old.n) }

// Resize is Rebalance to n replicas in each data centre.
func Resize(old *Ring, nodes []Node, n int) (*Ring, Report, error) {
	if err := checkShape(old.Partitions(), n); err != nil {
		return nil, Report{}, err
	}
	nodes, err := sortNodes(nodes)
	if err != nil {
		return nil, Report{}, err
	}
	if old.epoch == math.MaxUint64 {
		return nil, Report{}, fmt.Errorf("ring: no epoch follows %d", old.epoch)
	}
	r, err := newRing(old.epoch+1, len(old.changed), n, nodes)
	if err != nil {
		return nil, Report{}, err
	}
	l := newLayout(r, old)
	l.balance()
	r.owners = l.owners
	l.keepOwnerOrder()
	report := Report{Unmet: l.unmetConstraints(n)}
	for p := range r.changed {
		moves := partitionMoves(old, r, p)
		report.Moves = append(report.Moves, moves...)
		r.changed[p] = old.changed[p]
		if len(moves) > 0 {
			r.changed[p] = r.epoch
		}
	}
	r.balanceFirstOwners()
	return r, report, nil
}

// Renewed returns the ring of the next epoch with the same placement, in which the nodes
// with these ids are others than before: all that they own has changed. Unknown ids are
// ignored.
func (r *Ring) Renewed(ids ...string) (*Ring, error) {
	if r.epoch == math.MaxUint64 {
		return nil, fmt.Errorf("ring: no epoch follows %d", r.epoch)
	}
	next := *r
	next.epoch++
	next.changed = slices.Clone(r.changed)
	for p := range next.changed {
		if slices.ContainsFunc(r.Owners(p), func(x int32) bool { return slices.Contains(ids, r.nodes[x].ID) }) {
			next.changed[p] = next.epoch
		}
	}
	return &next, nil
}

// Carry returns the same placement as a ring of another epoch, not an earlier one. Of nodes,
// those with a weight must be the ones that have a weight in r; the others may differ.
// changed gives the new Changed of each partition.
func (r *Ring) Carry(epoch uint64, nodes []Node, changed func(p int) uint64) (*Ring, error) {
	nodes, err := sortNodes(nodes)
	if err != nil {
		return nil, err
	}
	weighted := func(all []Node) []Node {
		return slices.DeleteFunc(slices.Clone(all), func(n Node) bool { return n.Weight == 0 })
	}
	if epoch < r.epoch || !slices.Equal(weighted(nodes), weighted(r.nodes)) {
		return nil, fmt.Errorf("ring: the placement of epoch %d does not fit these nodes in epoch %d, use Rebalance", r.epoch, epoch)
	}
	next, err := newRing(epoch, r.Partitions(), r.n, nodes)
	if err != nil {
		return nil, err
	}
	index := next.mapNodeIndexes(r)
	next.owners = make([]int32, len(r.owners))
	for i, x := range r.owners {
		next.owners[i] = index[x]
	}
	for p := range next.changed {
		next.changed[p] = min(max(changed(p), 1), epoch)
	}
	return next, nil
}

// keepOwnerOrder puts the owners that stay where they were in their row, so that first
// owners change as little as balance permits.
func (l *layout) keepOwnerOrder() {
	for p := range l.q {
		row := l.ownersOf(p)
		old := l.oldOwners(p)
		for i := range min(len(row), len(old)) {
			if j := slices.Index(row, old[i]); j >= 0 {
				row[i], row[j] = row[j], row[i]
			}
		}
	}
}

// partitionMoves pairs the owners that p lost with those it gained.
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

// unmetConstraints lists what the nodes do not permit.
func (l *layout) unmetConstraints(n int) []string {
	var s []string
	d := l.domains
	names := make([]string, len(d.replicas))
	weights := make([]float64, len(d.replicas)) // of the data centres
	for i, n := range l.nodes {
		c := d.dc[d.zone[i]]
		names[c] = n.DataCenter
		weights[c] += n.Weight
	}
	for c, r := range d.replicas {
		if r == 0 {
			continue // nobody there owns anything
		}
		where := ""
		if r < l.r {
			where = fmt.Sprintf(" in data centre %q", names[c])
		}
		if r < n {
			s = append(s, fmt.Sprintf("%d replicas are wanted%s, only %d nodes hold data", n, where, r))
		}
		zones, maxPerZone := 0, 0
		for z, dc := range d.dc {
			if int(dc) == c {
				zones = zones + 1
				maxPerZone = max(maxPerZone, d.zoneHi[z])
			}
		}
		if zones > 1 && maxPerZone > 1 {
			s = append(s, fmt.Sprintf("%d replicas do not fit into distinct zones%s: some hold %d", r, where, maxPerZone))
		}
	}
	for i, n := range l.nodes {
		c := d.dc[d.zone[i]]
		if asked := float64(n.Weight / weights[c] * float64(l.q*d.replicas[c])); math.Abs(asked-l.share[i]) > 1 {
			s = append(s, fmt.Sprintf("node %s: its weight asks for %.0f replicas, the spread allows %.0f", n.ID, asked, l.share[i]))
		}
	}
	return s
}
