package ring

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
)

// AppendDelta appends to b the difference between r and base, which must have the same number of partitions. Owners
// are compared by ID. Nodes and partitions are encoded as in AppendBinary. The delta consists of:
//   - The epoch, as a varint.
//   - The number of replicas per data centre and the number of owners per partition, in one byte each.
//   - For each node of base that is gone or changed, its index plus one, as a varint. A zero ends the list.
//   - For each new or changed node, the byte 1 and then the node. A zero ends the list.
//   - For each changed partition, a varint that says how many unchanged partitions to skip, and then the partition.
//
// The layout is, with sizes in bytes:
//
//	epoch | replicas per data centre 1 | owners per partition 1
//	| per node of base that is gone or changed: (index + 1) | 0
//	| per node that is new or changed: (0x01 | node) | 0
//	| per changed partition: (partitions to skip | partition)
func (r *Ring) AppendDelta(b []byte, base *Ring) []byte {
	b = append(binary.AppendUvarint(b, r.epoch), byte(r.n), byte(r.r))
	index := r.mapNodeIndexes(base)
	for i, n := range base.nodes {
		if index[i] < 0 || r.nodes[index[i]] != n {
			b = binary.AppendUvarint(b, uint64(i+1))
		}
	}
	b = append(b, 0)
	for _, n := range r.nodes {
		if i := base.Index(n.ID); i < 0 || base.nodes[i] != n {
			b = append(b, 1)
			for _, s := range [...]string{n.ID, n.Zone, n.DataCenter} {
				b = append(append(b, byte(len(s))), s...)
			}
			b = binary.LittleEndian.AppendUint64(b, math.Float64bits(n.Weight))
		}
	}
	b = append(b, 0)
	equal := uint64(0)
	sameNode := func(x, old int32) bool { return x == index[old] }
	for p, changed := range r.changed {
		if changed == base.changed[p] && slices.EqualFunc(r.Owners(p), base.Owners(p), sameNode) {
			equal++
			continue
		}
		b = binary.AppendUvarint(b, equal)
		equal = 0
		for _, x := range r.Owners(p) {
			b = binary.AppendUvarint(b, uint64(x))
		}
		b = binary.AppendUvarint(b, r.epoch-changed)
	}
	return b
}

// DecodeDelta applies the output of AppendDelta to base and validates the result as Decode does. It cannot detect
// that the delta was made from a different ring.
func DecodeDelta(b []byte, base *Ring) (*Ring, error) {
	d := decoder{rest: b}
	r := &Ring{epoch: d.uvarint(), n: int(d.byte()), r: int(d.byte()), shift: base.shift, changed: slices.Clone(base.changed)}
	r.nodes = d.applyNodeChanges(base.nodes)
	if d.bad || r.r > MaxOwners {
		return nil, fmt.Errorf("%w: a delta with a bad header", ErrCorrupt)
	}
	r.owners = make([]int32, len(r.changed)*r.r)
	if r.r == base.r {
		index := r.mapNodeIndexes(base)
		for i, old := range base.owners {
			r.owners[i] = index[old]
		}
	}
	for p := 0; len(d.rest) > 0; p++ {
		equal := d.uvarint()
		if equal >= uint64(len(r.changed)-p) {
			return nil, fmt.Errorf("%w: a delta with too many partitions", ErrCorrupt)
		}
		p += int(equal)
		for i := range r.r {
			r.Owners(p)[i] = int32(min(d.uvarint(), MaxNodes))
		}
		r.changed[p] = r.epoch - d.uvarint()
	}
	if d.bad {
		return nil, fmt.Errorf("%w: a delta is truncated", ErrCorrupt)
	}
	whole, _ := r.AppendBinary(nil)
	return Decode(whole)
}

// applyNodeChanges decodes a delta's lists of removed and added nodes and returns the result of applying them to
// old.
func (d *decoder) applyNodeChanges(old []Node) (nodes []Node) {
	gone := d.uvarint()
	for i, n := range old {
		if gone == uint64(i+1) {
			gone = d.uvarint()
		} else {
			nodes = append(nodes, n)
		}
	}
	for len(nodes) <= MaxNodes && d.byte() != 0 {
		nodes = append(nodes, Node{ID: d.string(), Zone: d.string(), DataCenter: d.string(), Weight: math.Float64frombits(d.uint64())})
	}
	d.bad = d.bad || gone != 0
	slices.SortFunc(nodes, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	return nodes
}

// mapNodeIndexes returns the index in r of each node of base, or -1 for a node that r lacks.
func (r *Ring) mapNodeIndexes(base *Ring) []int32 {
	index := make([]int32, len(base.nodes))
	for i, n := range base.nodes {
		index[i] = int32(r.Index(n.ID))
	}
	return index
}
