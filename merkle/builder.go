package merkle

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
)

const (
	entryBytes = 8 + DigestBytes // bytes hashed per record: token and digest
	bufEntries = 32
)

// A Builder builds a [Tree] from a stream of records. Its memory use depends only on the tree's shape, not on the
// number of records in a leaf.
type Builder struct {
	tree      *Tree
	leaf      uint64 // index of the current leaf
	leafEnd   uint64 // last token in the current leaf's range
	lastToken uint64
	done      bool

	// buf holds the hash input of the current leaf: leafPrefix, then each record's token and digest.
	buf []byte
	// overflowHash hashes a leaf incrementally when its records do not all fit in the buffer.
	overflowHash hash.Hash
	// overflowed is set once the current leaf has outgrown the buffer and is being hashed incrementally.
	overflowed bool
}

// NewBuilder returns a builder for a tree of shape s, which should come from [NewShape] or [DecodeShape]. It panics
// if the shape is invalid.
func NewBuilder(s Shape) *Builder {
	if !s.isValid() {
		panic(fmt.Sprintf("merkle: invalid shape: %+v", s))
	}
	b := &Builder{
		tree:         newTree(s),
		leafEnd:      s.leafRange(0).Hi,
		lastToken:    s.Lo,
		buf:          make([]byte, 1, 1+bufEntries*entryBytes),
		overflowHash: sha256.New(),
	}
	b.buf[0] = leafPrefix
	return b
}

// Add adds the next record. Records must be added in (token, key) order, and all replicas must use the same order.
// The digest must cover the key. Add fails if token is outside the shape's range or less than the previous token.
func (b *Builder) Add(token uint64, d Digest) error {
	if token < b.lastToken || token > b.tree.shape.Hi {
		return fmt.Errorf("merkle: token %x after %x in a range that ends at %x: add records in token order",
			token, b.lastToken, b.tree.shape.Hi)
	}
	if b.done {
		return errors.New("merkle: the tree is finished: start another Builder")
	}
	b.lastToken = token
	if token > b.leafEnd {
		b.finishLeaf()
		b.leaf = b.tree.shape.partIndex(b.tree.shape.leafCount(), token)
		b.leafEnd = b.tree.shape.leafRange(uint32(b.leaf)).Hi
	}
	if len(b.buf) == cap(b.buf) {
		b.overflowHash.Write(b.buf)
		b.buf = b.buf[:0]
		b.overflowed = true
	}
	b.buf = binary.BigEndian.AppendUint64(b.buf, token)
	b.buf = append(b.buf, d[:]...)
	return nil
}

// finishLeaf stores the digest of the current leaf in the tree.
func (b *Builder) finishLeaf() {
	if len(b.buf) == 1 && !b.overflowed {
		return // An empty leaf keeps the zero Digest.
	}
	digest := &b.tree.nodes[nodesAbove(int(b.tree.shape.Depth))+b.leaf]
	if b.overflowed {
		b.overflowHash.Write(b.buf)
		b.buf = b.overflowHash.Sum(b.buf[:0])
		*digest = Digest(b.buf[:DigestBytes])
		b.overflowHash.Reset()
		b.overflowed = false
	} else {
		*digest = Sum(b.buf)
	}
	b.buf = append(b.buf[:0], leafPrefix)
}

// Tree finishes the tree and returns it. No more records can be added.
func (b *Builder) Tree() *Tree {
	if !b.done {
		b.finishLeaf()
		b.tree.hashInnerNodes()
		b.done = true
	}
	return b.tree
}
