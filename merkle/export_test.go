package merkle

import "fmt"

// Node returns the digest of node i at the given level, counting from 0 in token order. The root is at level 0 and
// the leaves are at level Shape().Depth. Node panics if there is no such node.
func (t *Tree) Node(level, i int) Digest {
	if level < 0 || level > int(t.shape.Depth) || i < 0 || uint64(i) >= nodesAt(level) {
		panic(fmt.Sprintf("merkle: no node %d in level %d of a tree of depth %d", i, level, t.shape.Depth))
	}
	return t.nodes[nodesAbove(level)+uint64(i)]
}

// Ranges returns the token ranges of the differing leaves, sorted and with adjacent ranges merged. The list is
// complete once the comparison has reached the leaf level. The slice must not be modified.
func (d *Diff) Ranges() []Range { return d.ranges }

// Contradicted returns the ranges whose digests differ although their children or records are equal. Either a tree
// is corrupt, or a Reader is not reading the snapshot that its tree was built from. All real differences are still
// found. Rebuild both trees and compare again. The slice must not be modified.
func (d *Diff) Contradicted() (inconsistentRanges []Range) { return d.contradicted }
