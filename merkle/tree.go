package merkle

import "fmt"

// A Tree is a Merkle tree over the records in a token range. It is immutable and safe for concurrent use.
type Tree struct {
	shape Shape
	nodes []Digest // level by level, the root first
}

func newTree(s Shape) *Tree {
	return &Tree{shape: s, nodes: make([]Digest, nodesAbove(int(s.Depth)+1))}
}

// hashInnerNodes computes the inner nodes from the leaves.
func (t *Tree) hashInnerNodes() {
	for level := int(t.shape.Depth) - 1; level >= 0; level-- {
		nodes := t.nodes[nodesAbove(level):nodesAbove(level+1)]
		for i := range nodes {
			nodes[i] = nodeDigest(t.children(level, uint32(i)))
		}
	}
}

// children returns the digests of an inner node's children.
func (t *Tree) children(level int, i uint32) []Digest {
	first := nodesAbove(level+1) + Fanout*uint64(i)
	return t.nodes[first : first+Fanout]
}

// Shape returns the tree's token range and depth.
func (t *Tree) Shape() Shape { return t.shape }

// Root returns the root digest, which is zero for an empty tree. Two trees of the same shape have equal roots only
// if they were built from the same records.
func (t *Tree) Root() Digest { return t.nodes[0] }

// Node returns the digest of node i at the given level, counting from 0 in token order. The root is at level 0 and
// the leaves are at level Shape().Depth. Node panics if there is no such node.
func (t *Tree) Node(level, i int) Digest {
	if level < 0 || level > int(t.shape.Depth) || i < 0 || uint64(i) >= nodesAt(level) {
		panic(fmt.Sprintf("merkle: no node %d in level %d of a tree of depth %d", i, level, t.shape.Depth))
	}
	return t.nodes[nodesAbove(level)+uint64(i)]
}

const treeFormat = 1

// Append appends the encoding of the tree to dst. It has a 34-byte header and 16 bytes per leaf. The fields are,
// with sizes in bytes:
//
//	format 1 = 0x01 | shape 17 | check 16 | leaves, 16 each, in token order
//
// The check field is one digest computed over both the shape and the root, in that order.
func (t *Tree) Append(dst []byte) []byte {
	dst = append(dst, treeFormat)
	dst = t.shape.Append(dst)
	check := t.checksum()
	dst = append(dst, check[:]...)
	for _, d := range t.nodes[nodesAbove(int(t.shape.Depth)):] {
		dst = append(dst, d[:]...)
	}
	return dst
}

func (t *Tree) checksum() Digest {
	root := t.Root()
	return Sum(append(t.shape.Append(make([]byte, 0, shapeBytes+DigestBytes)), root[:]...))
}

// Decode decodes the output of [Tree.Append]. It recomputes the inner nodes, so corruption anywhere results in
// [ErrMalformed]. The decoded tree is about a third larger than its encoding.
func Decode(data []byte) (*Tree, error) {
	if len(data) == 0 || data[0] != treeFormat {
		return nil, fmt.Errorf("%w: no tree of format %d", ErrMalformed, treeFormat)
	}
	shape, rest, err := DecodeShape(data[1:])
	if err != nil {
		return nil, err
	}
	if want := DigestBytes * (1 + shape.leafCount()); uint64(len(rest)) != want {
		return nil, fmt.Errorf("%w: %d bytes of digests where depth %d has %d", ErrMalformed, len(rest), shape.Depth, want)
	}
	t := newTree(shape)
	check := Digest(rest[:DigestBytes])
	rest = rest[DigestBytes:]
	leaves := t.nodes[nodesAbove(int(shape.Depth)):]
	for i := range leaves {
		leaves[i] = Digest(rest[i*DigestBytes:][:DigestBytes])
	}
	t.hashInnerNodes()
	if t.checksum() != check {
		return nil, fmt.Errorf("%w: check %x where the leaves give %x", ErrMalformed, check, t.checksum())
	}
	return t, nil
}
