package script

import (
	"iter"
	"math"
	"math/bits"
	"slices"
)

// A table has an array for the keys from 1 on, and a chained scatter table for the others (Ierusalimschy
// and others, "The Implementation of Lua 5.0", section 4).
//
// Scripts see its layout: in the order of pairs and cjson.encode, and in the length of a list with
// holes. So hashes, sizes and the choice of free nodes must stay those of Redis.
type table struct {
	array    []any
	nodes    []node // has no element, or a power of two
	free     int    // no node from here on is free
	meta     *table
	id       uint32
	readOnly bool
}

// A node keeps its key when its value becomes nil, so that a traversal can go on from it.
//
// Invariant: a chain that begins at the home of a key with a value leads to that key.
type node struct {
	key, value any
	next       *node
	index      int32 // in nodes
}

// maxArrayBits bounds the keys that an array can have.
const maxArrayBits = 26

func (r *run) newTable(elements, keys int) *table {
	r.pay(1, objectBytes)
	t := &table{id: r.newID()}
	r.resize(t, elements, keys)
	return t
}

// arrayPosition gives the number of a key that could be in an array, and otherwise 0.
func arrayPosition(key any) int {
	if n, ok := key.(float64); ok && n >= 1 && n <= 1<<maxArrayBits && n == float64(int(n)) {
		return int(n)
	}
	return 0
}

// home gives the node at which the search for a key begins. The table must have nodes.
func (r *run) home(t *table, key any) *node {
	var hash uint32
	mask := uint32(len(t.nodes) - 1)
	switch key := key.(type) {
	case string:
		r.work(len(key) / 16)
		hash = uint32(len(key))
		for i := len(key) - 1; i >= 0; i-- {
			hash ^= hash<<5 + hash>>2 + uint32(key[i])
		}
	case float64:
		if b := math.Float64bits(key); key != 0 {
			hash = (uint32(b) + uint32(b>>32)) % (mask | 1)
		}
	case bool:
		if key {
			hash = 1
		}
	case *table:
		hash = key.id
	case *function:
		hash = key.id
	}
	return &t.nodes[hash&mask]
}

// find gives where a table has the value of a key, or nil.
func (r *run) find(t *table, key any) *any {
	if i := arrayPosition(key); i > 0 && i <= len(t.array) {
		return &t.array[i-1]
	}
	if n := r.findNode(t, key); n != nil {
		return &n.value
	}
	return nil
}

func (r *run) findNode(t *table, key any) *node {
	if key == nil || len(t.nodes) == 0 {
		return nil
	}
	n := r.home(t, key)
	for ; n != nil && !r.same(n.key, key); n = n.next {
		r.work(1)
	}
	return n
}

func (r *run) get(t *table, key any) any {
	if place := r.find(t, key); place != nil {
		return *place
	}
	return nil
}

func (r *run) at(t *table, i int) any {
	if i > 0 && i <= len(t.array) {
		return t.array[i-1]
	}
	return r.get(t, float64(i))
}

func (r *run) set(t *table, key, value any) { *r.place(t, key) = value }

func (r *run) checkWritable(t *table) {
	if t.readOnly {
		r.raise("Attempt to modify a readonly table")
	}
}

// place is find for a write, and adds the key if that is new.
func (r *run) place(t *table, key any) *any {
	r.checkWritable(t)
	r.work(1)
	if place := r.find(t, key); place != nil {
		return place
	}
	if key == nil {
		r.raise("table index is nil")
	} else if n, ok := key.(float64); ok && math.IsNaN(n) {
		r.raise("table index is NaN")
	}
	if len(t.nodes) > 0 {
		if n := r.claim(t, r.home(t, key)); n != nil {
			n.key = key
			n.value = nil
			return &n.value
		}
	}
	r.rehash(t, key)
	return r.place(t, key)
}

// claim gives a node for a new key with a home, or nil if the table is full. A key that is there, and
// not at its own home, has to move.
func (r *run) claim(t *table, home *node) *node {
	if home.value == nil {
		return home
	}
	for t.free > 0 && t.nodes[t.free-1].key != nil {
		t.free--
	}
	if t.free == 0 {
		return nil
	}
	t.free--
	spare, before := &t.nodes[t.free], r.home(t, home.key)
	if before == home {
		spare.next, home.next = home.next, spare
		return spare
	}
	for ; before.next != home; before = before.next {
		r.work(1)
	}
	spare.key = home.key
	spare.value = home.value
	spare.next = home.next
	before.next, home.next = spare, nil
	return home
}

// rehash makes room for a key. The array becomes the largest power of two that is more than half full.
func (r *run) rehash(t *table, key any) {
	r.work((len(t.array) + len(t.nodes)) / 4)
	var byBits [maxArrayBits + 1]int
	keys := 0
	count := func(position int) {
		keys++
		if position > 0 {
			byBits[bits.Len(uint(position-1))]++
		}
	}
	count(arrayPosition(key))
	for i, v := range t.array {
		if v != nil {
			count(i + 1)
		}
	}
	for _, n := range t.nodes {
		if n.value != nil {
			count(arrayPosition(n.key))
		}
	}
	size := 0
	inArray := 0
	sum := 0
	for b, n := range byBits {
		sum += n
		if n > 0 && sum > 1<<b/2 {
			size = 1 << b
			inArray = sum
		}
	}
	r.resize(t, size, keys-inArray)
}

func (r *run) resize(t *table, elements, keys int) {
	array := t.array
	nodes := t.nodes
	if keys > 0 {
		keys = 1 << bits.Len(uint(keys-1))
	}
	// A table pays for its growth only, so that a queue can go on. The rest counts as work.
	r.pay(keys-len(nodes), entryBytes)
	r.pay(elements-len(array), slotBytes)
	r.work(keys / 4)
	t.nodes = make([]node, keys)
	t.free = keys
	for i := range t.nodes {
		t.nodes[i].index = int32(i)
	}
	if elements != len(array) {
		t.array = make([]any, elements)
		copy(t.array, array)
	}
	for i := elements; i < len(array); i++ {
		if array[i] != nil {
			r.set(t, float64(i+1), array[i])
		}
	}
	for _, n := range slices.Backward(nodes) {
		if n.value != nil {
			r.set(t, n.key, n.value)
		}
	}
}

// setList stores elements of a constructor behind those that it has stored.
func (r *run) setList(t *table, stored int, values []any) {
	if len(values) == 0 {
		return
	}
	r.work(len(values))
	if stored+len(values) > len(t.array) {
		r.resize(t, stored+len(values), len(t.nodes))
	}
	copy(t.array[stored:], values)
}

// border is the length of a list: a key with a value that is followed by none, or 0.
func (r *run) border(t *table) int {
	low := 0
	high := len(t.array)
	if high == 0 || t.array[high-1] != nil {
		for low, high = high, high+1; r.at(t, high) != nil; low, high = high, 2*high {
			if high >= 1<<30 {
				r.stop(limit("a list has too large gaps for a length"))
			}
		}
	}
	r.work(bits.Len(uint(high-low)) / 4)
	for high-low > 1 {
		if middle := (low + high) / 2; r.at(t, middle) == nil {
			high = middle
		} else {
			low = middle
		}
	}
	return low
}

// entries gives keys and values in the order of a traversal, from a place on. The places of the nodes
// follow those of the array.
func (r *run) entries(t *table, from int) iter.Seq2[any, any] {
	return func(yield func(key, value any) bool) {
		for i := from; i < len(t.array)+len(t.nodes); i++ {
			r.work(1)
			if i < len(t.array) {
				if t.array[i] != nil && !yield(float64(i+1), t.array[i]) {
					return
				}
			} else if n := t.nodes[i-len(t.array)]; n.value != nil && !yield(n.key, n.value) {
				return
			}
		}
	}
}

// placeAfter gives the place from which a traversal goes on behind a key.
func (r *run) placeAfter(t *table, key any) int {
	if i := arrayPosition(key); key == nil || (i > 0 && i <= len(t.array)) {
		return i
	}
	n := r.findNode(t, key)
	if n == nil {
		r.raise("invalid key to 'next'")
	}
	return len(t.array) + int(n.index) + 1
}
