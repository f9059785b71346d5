package memtable

import (
	"bytes"
	"cmp"
	"math/bits"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
)

const (
	// maxHeight is the maximum height of the skip list, enough for 4^12 nodes.
	maxHeight = 12
	// nodeBytes is the approximate memory usage of a skip list node.
	nodeBytes = 80
)

// An overflowList is a skip list, in (token, key) order, for keys that found no hash slot. It allows one writer at
// a time. Readers need no lock: the writer initializes a node before linking it, links the lowest level first, and
// never removes a node.
type overflowList struct {
	head skipListNode
	n    uint64
}

type skipListNode struct {
	token uint64
	key   []byte // points into a slab
	ref   atomic.Uint64
	next  []atomic.Pointer[skipListNode]
}

func newOverflowList() *overflowList {
	o := &overflowList{}
	o.head.next = make([]atomic.Pointer[skipListNode], maxHeight)
	return o
}

func (n *skipListNode) compare(token uint64, key []byte) int {
	if n.token != token {
		return cmp.Compare(n.token, token)
	}
	return bytes.Compare(n.key, key)
}

// find returns the node for a key, or nil. If before is not nil, find fills it with the key's predecessor on each
// level.
func (o *overflowList) find(token uint64, key []byte, before *[maxHeight]*skipListNode) *skipListNode {
	at := &o.head
	var found *skipListNode
	for level := maxHeight - 1; level >= 0; level-- {
		for {
			next := at.next[level].Load()
			if next == nil {
				break
			}
			c := next.compare(token, key)
			if c == 0 {
				found = next
			}
			if c >= 0 {
				break
			}
			at = next
		}
		if before != nil {
			before[level] = at
		} else if found != nil {
			break
		}
	}
	return found
}

// set inserts or updates the key so that it refers to the record at p.
func (o *overflowList) set(token uint64, key []byte, p recordRef) {
	var before [maxHeight]*skipListNode
	if n := o.find(token, key, &before); n != nil {
		n.ref.Store(uint64(p))
		return
	}
	o.n++
	// A quarter of the nodes reach each next level. The height does not depend on the key.
	height := min(1+bits.TrailingZeros64(base.MixToken(o.n))/2, maxHeight)
	n := &skipListNode{token: token, key: key, next: make([]atomic.Pointer[skipListNode], height)}
	n.ref.Store(uint64(p))
	for level := range height {
		n.next[level].Store(before[level].next[level].Load())
		before[level].next[level].Store(n)
	}
}

// visitRange calls f, in order, for each entry with a token in [lo, hi].
func (o *overflowList) visitRange(lo, hi uint64, f func(token uint64, key []byte, p recordRef)) {
	if o.n == 0 {
		return
	}
	var before [maxHeight]*skipListNode
	o.find(lo, nil, &before)
	for n := before[0].next[0].Load(); n != nil && n.token <= hi; n = n.next[0].Load() {
		f(n.token, n.key, recordRef(n.ref.Load()))
	}
}
