package ring

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// A Ring records which nodes own each partition. It is immutable and safe for concurrent use.
type Ring struct {
	epoch uint64
	// n is the configured number of replicas per data centre.
	n int
	// r is the actual number of owners per partition, over all data centres. A data centre with too few nodes
	// contributes fewer owners than configured.
	r     int
	shift uint   // a token's partition is token >> shift
	nodes []Node // sorted by ID
	zone  []int32
	// owners holds the node indexes of each partition's owners, in preference order, one partition after another.
	// Invariant: a partition's owners are distinct and have a positive weight.
	owners  []int32
	changed []uint64
}

// Token returns the position of a key on the ring, which is its 64-bit xxHash. The last 2^32 positions are
// reserved, so hashes in that range are clamped to the position just below it.
func Token(key string) uint64 { return min(xxhash.Sum64String(key), math.MaxUint64-1<<32) }

// New returns a ring at epoch 1 with the given numbers of partitions and of replicas per data centre. The partition
// count must be a power of two, at most MaxPartitions. If a data centre has fewer nodes of positive weight than
// replicas, each of them owns every partition.
func New(partitions, replicas int, nodes []Node) (*Ring, error) {
	if err := checkPartitionsAndReplicas(partitions, replicas); err != nil {
		return nil, err
	}
	nodes, err := sortNodes(nodes)
	if err != nil {
		return nil, err
	}
	r, err := newRing(1, partitions, replicas, nodes)
	if err != nil {
		return nil, err
	}
	l := newLayout(r, nil)
	l.assignClockwise()
	l.balanceReplicas()
	r.owners = l.owners
	for p := range r.changed {
		r.changed[p] = 1
	}
	r.balancePrimaryOwners()
	return r, nil
}

func checkPartitionsAndReplicas(partitions, replicas int) error {
	if partitions < 1 || partitions > MaxPartitions || bits.OnesCount(uint(partitions)) != 1 {
		return fmt.Errorf("ring: %d partitions; use a power of two up to %d", partitions, MaxPartitions)
	}
	if replicas < 1 || replicas > MaxReplicas {
		return fmt.Errorf("ring: %d replicas; use 1 to %d", replicas, MaxReplicas)
	}
	return nil
}

// newRing returns a ring without owners. The nodes must already be sorted and validated.
func newRing(epoch uint64, partitions, replicas int, nodes []Node) (*Ring, error) {
	owners := countOwners(nodes, replicas)
	if owners > MaxOwners {
		return nil, fmt.Errorf("ring: with %d replicas in each data centre a partition has %d owners, at most %d are supported",
			replicas, owners, MaxOwners)
	}
	return &Ring{
		epoch:   epoch,
		n:       replicas,
		r:       owners,
		shift:   uint(64 - bits.TrailingZeros(uint(partitions))),
		nodes:   nodes,
		zone:    assignZoneNumbers(nodes),
		changed: make([]uint64, partitions),
	}, nil
}

// assignZoneNumbers numbers the zones and returns the zone number of each node.
func assignZoneNumbers(nodes []Node) []int32 {
	type zoneKey struct{ dc, zone string }
	number := make(map[zoneKey]int32)
	zone := make([]int32, len(nodes))
	for i, n := range nodes {
		k := zoneKey{n.DataCenter, n.Zone}
		if _, ok := number[k]; !ok {
			number[k] = int32(len(number))
		}
		zone[i] = number[k]
	}
	return zone
}

// Epoch returns the ring's version, which starts at 1 and increases by one with each Rebalance.
func (r *Ring) Epoch() uint64 { return r.epoch }

// Partitions returns Q, the number of partitions.
func (r *Ring) Partitions() int { return len(r.changed) }

// N returns the configured number of replicas per data centre. A data centre with fewer than N nodes of positive
// weight has one replica on each of them. Every partition has the same total number of owners.
func (r *Ring) N() (replicasPerDataCenter int) { return r.n }

// Replicated reports whether partitions have more than one owner, or will once enough nodes have joined.
func (r *Ring) Replicated() bool { return r.n > 1 || r.r > 1 }

// Nodes returns the nodes sorted by ID. The slice must not be modified.
func (r *Ring) Nodes() []Node { return r.nodes }

// Partition returns the partition of a token. In a ring of 2^k partitions, that is the token's top k bits.
func (r *Ring) Partition(token uint64) int { return int(token >> r.shift) }

// Range returns the first and the last token of partition p.
func (r *Ring) Range(p int) (lo, hi uint64) {
	lo = uint64(p) << r.shift
	return lo, lo + (uint64(1)<<r.shift - 1)
}

// Owners returns the owners of partition p as indexes into Nodes, in preference order. The slice must not be
// modified.
func (r *Ring) Owners(p int) []int32 { return r.owners[p*r.r : (p+1)*r.r : (p+1)*r.r] }

// Changed returns the epoch in which the partition's owners last changed.
func (r *Ring) Changed(partition int) (lastChangeEpoch uint64) { return r.changed[partition] }

// Index returns the position of the node in Nodes, or -1.
func (r *Ring) Index(id string) int {
	// This runs for every request, and slices.BinarySearchFunc would copy a Node for each comparison.
	for lo, hi := 0, len(r.nodes); lo < hi; {
		mid := (lo + hi) / 2
		switch order := strings.Compare(r.nodes[mid].ID, id); {
		case order < 0:
			lo = mid + 1
		case order > 0:
			hi = mid
		default:
			return mid
		}
	}
	return -1
}

// AppendPreference appends the preference list of partition p to dst: first the owners, then all other nodes of
// positive weight as fallbacks. Fallbacks are found by walking the ring clockwise, with priority for zones that are
// not yet in the list. It does not allocate if dst has enough capacity.
func (r *Ring) AppendPreference(dst []int32, p int) []int32 {
	// These sets hold the nodes and zones that are still missing from the preference list.
	var nodes, zones indexSet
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
	for x := 0; nodes.len > 0; x++ {
		// Finally, append the nodes that own no partition.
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

// balancePrimaryOwners reorders owner lists so that each node is the first owner of a fair share of the partitions,
// because first owners take most of the traffic. It touches only the partitions that changed in this epoch, and
// moves no data.
//
// The loop ends because every swap lowers the sum of the nodes' squared deviations from their fair shares.
func (r *Ring) balancePrimaryOwners() {
	// over[x] is the number of partitions that list node x first, minus the node's fair share.
	over := make([]float64, len(r.nodes))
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

// New, Rebalance and Decode reject rings that exceed these limits.
const (
	MaxPartitions = 1 << 16
	MaxReplicas   = 16 // replicas of a partition in one data centre
	MaxOwners     = 64 // replicas of a partition in total; owner sets are uint64 bitmaps
	MaxNodes      = 4096
	MaxNameBytes  = 255 // length of a node ID, zone name or data centre name
	MinWeight     = 0.001
	MaxWeight     = 1000
)

// A Node holds the attributes of a cluster member that affect replica placement.
type Node struct {
	// ID must be unique within a ring.
	ID string
	// Zone is a failure domain within DataCenter. Replicas go to distinct zones where possible.
	Zone string
	// DataCenter names the node's data centre. Each data centre has its own replicas.
	DataCenter string
	// Weight is the node's share of the data relative to other nodes. A node of weight 0 owns nothing.
	Weight float64
}

// sortNodes validates nodes and returns a copy sorted by ID.
func sortNodes(nodes []Node) ([]Node, error) {
	s := slices.Clone(nodes)
	for i := range s {
		if s[i].Weight == 0 {
			s[i].Weight = 0 // Decode rejects a negative zero.
		}
	}
	slices.SortFunc(s, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	return s, checkNodes(s)
}

// checkNodes validates nodes sorted by id.
func checkNodes(nodes []Node) error {
	if len(nodes) > MaxNodes {
		return fmt.Errorf("ring: %d nodes; at most %d are supported", len(nodes), MaxNodes)
	}
	for i, n := range nodes {
		switch {
		case n.ID == "":
			return fmt.Errorf("ring: a node has no id; give each node one")
		case max(len(n.ID), len(n.Zone), len(n.DataCenter)) > MaxNameBytes:
			return fmt.Errorf("ring: node %.32q has a name longer than %d bytes; shorten it", n.ID, MaxNameBytes)
		case math.IsNaN(n.Weight) || (n.Weight != 0 && (n.Weight < MinWeight || n.Weight > MaxWeight)):
			return fmt.Errorf("ring: node %q has weight %v; use 0 or a value from %v to %v", n.ID, n.Weight, MinWeight, float64(MaxWeight))
		case i > 0 && nodes[i-1].ID >= n.ID:
			return fmt.Errorf("ring: node id %q is used twice; ids must be unique", n.ID)
		}
	}
	if countOwners(nodes, 1) == 0 {
		return fmt.Errorf("ring: no node has a weight above 0; at least one must hold data")
	}
	return nil
}

// countOwners returns the number of owners that a partition has with maxPerDC replicas per data centre. It counts
// the nodes of positive weight, up to maxPerDC in each data centre.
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
