package merkle

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
)

const (
	entryBytes = 8 + DigestBytes // a record's part of what its leaf hashes
	bufEntries = 32
)

// A Builder makes a [Tree] of a stream of records. Its memory is that of the tree,
// however many records a leaf gets.
type Builder struct {
	tree      *Tree
	leaf      uint64 // being filled
	leafEnd   uint64 // last token of that leaf
	lastToken uint64 // token added last
	done      bool

	buf          []byte    // what the leaf hashes: prefix, then (token 8 | digest 16) by record
	overflowHash hash.Hash // has taken what did not fit buf
	overflowed   bool      // long has taken some
}

// NewBuilder returns a builder of a tree of this shape, which comes from [NewShape] or
// [DecodeShape]. It panics for a shape that cannot be.
func NewBuilder(s Shape) *Builder {
	if !s.valid() {
		panic(fmt.Sprintf("merkle: no shape: %+v", s))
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

// Add takes the next record. Records come in the order of (token, key), which must
// be the same on all replicas for records that are equal; their digests tell keys
// apart. It fails for a token outside the shape's range or before the last one.
func (b *Builder) Add(token uint64, d Digest) error {
	if token < b.lastToken || token > b.tree.shape.Hi {
		return fmt.Errorf("merkle: token %x after %x in a range that ends at %x: add records in token order", token, b.lastToken, b.tree.shape.Hi)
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

// finishLeaf ends the leaf being filled.
func (b *Builder) finishLeaf() {
	if len(b.buf) == 1 && !b.overflowed {
		return // no records: stays the zero Digest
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

// Tree ends the stream and returns the tree of all that was added.
func (b *Builder) Tree() *Tree {
	if !b.done {
		b.finishLeaf()
		b.tree.hashInnerNodes()
		b.done = true
	}
	return b.tree
}
