package ring

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// A Ring says which nodes own each partition. It is immutable and safe for
// concurrent use.
type Ring struct {
	epoch uint64
	n     int    // wanted replicas in each data centre
	r     int    // replicas there are: in each data centre n, or its number of nodes with a weight if that is smaller
	shift uint   // a token's partition is token >> shift
	nodes []Node // sorted by ID
	zone  []int32
	// owners holds r node indexes for each partition, the first owner first.
	// Invariant: they are distinct and have a weight.
	owners  []int32
	changed []uint64
}

// Token is the position of a key: its 64-bit xxHash. The last 2^32 positions are
// reserved, so a key that hashes to one of them moves down before them.
func Token(key string) uint64 { return min(xxhash.Sum64String(key), math.MaxUint64-1<<32) }

// New lays out q partitions (a power of two, at most MaxPartitions) with n
// replicas each in every data centre over nodes, at epoch 1. Where a data centre
// has fewer than n nodes of positive weight every one of them owns everything.
func New(q, n int, nodes []Node) (*Ring, error) {
	if err := checkShape(q, n); err != nil {
		return nil, err
	}
	nodes, err := sortNodes(nodes)
	if err != nil {
		return nil, err
	}
	r, err := newRing(1, q, n, nodes)
	if err != nil {
		return nil, err
	}
	l := newLayout(r, nil)
	l.assignClockwise()
	l.balance()
	r.owners = l.owners
	for p := range r.changed {
		r.changed[p] = 1
	}
	r.balanceFirstOwners()
	return r, nil
}

func checkShape(q, n int) error {
	if q < 1 || q > MaxPartitions || bits.OnesCount(uint(q)) != 1 {
		return fmt.Errorf("ring: %d partitions, use a power of two up to %d", q, MaxPartitions)
	}
	if n < 1 || n > MaxReplicas {
		return fmt.Errorf("ring: %d replicas, use 1 to %d", n, MaxReplicas)
	}
	return nil
}

// newRing returns a ring without owners. nodes are sorted and checked.
func newRing(epoch uint64, q, n int, nodes []Node) (*Ring, error) {
	owners := countOwners(nodes, n)
	if owners > MaxOwners {
		return nil, fmt.Errorf("ring: with %d replicas in each data centre a partition has %d owners, at most %d are supported", n, owners, MaxOwners)
	}
	return &Ring{
		epoch:   epoch,
		n:       n,
		r:       owners,
		shift:   uint(64 - bits.TrailingZeros(uint(q))),
		nodes:   nodes,
		zone:    numberZones(nodes),
		changed: make([]uint64, q),
	}, nil
}

// numberZones numbers the zones and gives each node's.
func numberZones(nodes []Node) []int32 {
	type name struct{ dc, zone string }
	number := make(map[name]int32)
	zone := make([]int32, len(nodes))
	for i, n := range nodes {
		k := name{n.DataCenter, n.Zone}
		if _, ok := number[k]; !ok {
			number[k] = int32(len(number))
		}
		zone[i] = number[k]
	}
	return zone
}

// Epoch is 1 for a new ring and one more after each Rebalance.
func (r *Ring) Epoch() uint64 { return r.epoch }

// Partitions is Q, the number of partitions.
func (r *Ring) Partitions() int { return len(r.changed) }

// N is the wanted number of replicas in each data centre; one with fewer nodes to
// hold data has fewer. len(r.Owners(p)) counts them all, and is the same for every p.
func (r *Ring) N() int { return r.n }

// Replicated reports whether partitions have more than one owner, or will have when there
// are the nodes for it.
func (r *Ring) Replicated() bool { return r.n > 1 || r.r > 1 }

// Nodes returns the nodes sorted by ID. The slice must not be modified.
func (r *Ring) Nodes() []Node { return r.nodes }

// Partition returns the partition of a token: its top log2(Q) bits.
func (r *Ring) Partition(token uint64) int { return int(token >> r.shift) }

// Range returns the first and the last token of partition p.
func (r *Ring) Range(p int) (lo, hi uint64) {
	lo = uint64(p) << r.shift
	return lo, lo + (uint64(1)<<r.shift - 1)
}

// Owners returns the owners of partition p as indexes into Nodes, the first
// owner first. The slice must not be modified.
func (r *Ring) Owners(p int) []int32 { return r.owners[p*r.r : (p+1)*r.r : (p+1)*r.r] }

// Changed returns the epoch in which the owners of partition p last changed.
func (r *Ring) Changed(p int) uint64 { return r.changed[p] }

// Index returns the position of the node in Nodes, or -1.
func (r *Ring) Index(id string) int {
	i, ok := slices.BinarySearchFunc(r.nodes, id, func(n Node, id string) int { return cmp.Compare(n.ID, id) })
	if !ok {
		return -1
	}
	return i
}

// AppendPreference appends the preference list of partition p: its owners, then
// the fallbacks met on the clockwise walk over the owners of the partitions that
// follow, those in zones not yet on the list first. Every node with a weight is
// on it once. It does not allocate when dst has room.
func (r *Ring) AppendPreference(dst []int32, p int) []int32 {
	var nodes, zones indexSet // that are not on the list yet
	for x := range r.nodes {
		if r.nodes[x].Weight > 0 {
			nodes.add(int32(x))
			zones.add(r.zone[x])
		}
	}
	list := func(x int32) {
		if nodes.has(x) {
			nodes.remove(x)
			zones.remove(r.zone[x])
			dst = append(dst, x)
		}
	}
	for _, x := range r.Owners(p) {
		list(x)
	}
	from := (p + 1) * r.r
	end := p*r.r + len(r.owners)
	for i := from; i < end && zones.len > 0; i++ {
		if x := r.owners[i%len(r.owners)]; zones.has(r.zone[x]) {
			list(x)
		}
	}
	for i := from; i < end && nodes.len > 0; i++ {
		list(r.owners[i%len(r.owners)])
	}
	for x := 0; nodes.len > 0; x++ { // those without a partition
		list(int32(x))
	}
	return dst
}

// An indexSet holds indexes of nodes or of zones.
type indexSet struct {
	bits [MaxNodes / 64]uint64
	len  int
}

func (s *indexSet) has(i int32) bool { return s.bits[i/64]>>(i%64)&1 != 0 }

func (s *indexSet) add(i int32) {
	if !s.has(i) {
		s.bits[i/64] |= 1 << (i % 64)
		s.len++
	}
}

func (s *indexSet) remove(i int32) {
	if s.has(i) {
		s.bits[i/64] &^= 1 << (i % 64)
		s.len--
	}
}

// balanceFirstOwners orders the owners of the partitions that have changed in this epoch so that
// every node comes first in about its share, as far as these suffice: first owners take
// most of the traffic. Which nodes own a partition does not change. Each swap lowers the
// sum of squared differences from the share, so the loop ends.
func (r *Ring) balanceFirstOwners() {
	over := make([]float64, len(r.nodes)) // firsts above the share
	for i, x := range r.owners {
		over[x] -= 1 / float64(r.r)
		if i%r.r == 0 {
			over[x]++
		}
	}
	for again := true; again; {
		again = false
		for p, changed := range r.changed {
			if changed != r.epoch {
				continue
			}
			o := r.Owners(p)
			best := 0
			for i := range o {
				if over[o[i]] < over[o[best]] {
					best = i
				}
			}
			if over[o[0]]-over[o[best]] > 1.000001 {
				over[o[0]]--
				over[o[best]]++
				o[0], o[best] = o[best], o[0]
				again = true
			}
		}
	}
}

// Limits. New, Rebalance and Decode refuse what lies beyond them.
const (
	MaxPartitions = 1 << 16
	MaxReplicas   = 16 // of a partition in one data centre
	MaxOwners     = 64 // of a partition in all of them; sets of owners are bits of a uint64
	MaxNodes      = 4096
	MaxNameBytes  = 255 // of an id, a zone, a data centre
	MinWeight     = 0.001
	MaxWeight     = 1000
)

// A Node is a member as placement sees it.
type Node struct {
	ID         string  // unique in a ring
	Zone       string  // replicas prefer distinct zones; a zone belongs to its data centre
	DataCenter string  // each has its own replicas
	Weight     float64 // share of the data relative to the other nodes; 0 owns nothing
}

// sortNodes returns a sorted, checked copy of nodes.
func sortNodes(nodes []Node) ([]Node, error) {
	s := slices.Clone(nodes)
	slices.SortFunc(s, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	return s, checkNodes(s)
}

// checkNodes validates nodes sorted by id.
func checkNodes(nodes []Node) error {
	if len(nodes) > MaxNodes {
		return fmt.Errorf("ring: %d nodes, at most %d are supported", len(nodes), MaxNodes)
	}
	for i, n := range nodes {
		switch {
		case n.ID == "":
			return fmt.Errorf("ring: a node has no id, give each node one")
		case max(len(n.ID), len(n.Zone), len(n.DataCenter)) > MaxNameBytes:
			return fmt.Errorf("ring: node %.32q has a name longer than %d bytes, shorten it", n.ID, MaxNameBytes)
		case math.IsNaN(n.Weight) || (n.Weight != 0 && (n.Weight < MinWeight || n.Weight > MaxWeight)):
			return fmt.Errorf("ring: node %q has weight %v, use 0 or a value from %v to %v", n.ID, n.Weight, MinWeight, float64(MaxWeight))
		case i > 0 && nodes[i-1].ID >= n.ID:
			return fmt.Errorf("ring: node id %q is used twice, ids must be unique", n.ID)
		}
	}
	if countOwners(nodes, 1) == 0 {
		return fmt.Errorf("ring: no node has a weight above 0, at least one must hold data")
	}
	return nil
}

// countOwners counts the nodes that can own partitions, up to most in each data centre: with
// N for most that is how many owners a partition has.
func countOwners(nodes []Node, maxPerDC int) int {
	h := 0
	in := make(map[string]int)
	for _, n := range nodes {
		if n.Weight > 0 && in[n.DataCenter] < maxPerDC {
			in[n.DataCenter]++
			h++
		}
	}
	return h
}
