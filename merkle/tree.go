package merkle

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
