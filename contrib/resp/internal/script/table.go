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
	nodes    []hashNode // has no element, or a power of two
	free     int        // no node from here on is free
	meta     *table
	id       uint32
	readOnly bool
}

// A hashNode keeps its key when its value becomes nil, so that a traversal can go on from it.
//
// Invariant: a chain that begins at the home of a key with a value leads to that key.
type hashNode struct {
	key, value any
	next       *hashNode
	index      int32 // in nodes
}

// maxArrayBits bounds the keys that an array can have.
const maxArrayBits = 26

func (r *interpreter) newTable(elements, keys int) *table {
	r.chargeMemory(1, objectBytes)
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

// mainNode gives the node at which the search for a key begins. The table must have nodes.
func (r *interpreter) mainNode(t *table, key any) *hashNode {
	var hash uint32
	mask := uint32(len(t.nodes) - 1)
	switch key := key.(type) {
	case string:
		r.chargeSteps(len(key) / 16)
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

// findSlot gives where a table has the value of a key, or nil.
func (r *interpreter) findSlot(t *table, key any) *any {
	if i := arrayPosition(key); i > 0 && i <= len(t.array) {
		return &t.array[i-1]
	}
	if n := r.findNode(t, key); n != nil {
		return &n.value
	}
	return nil
}

func (r *interpreter) findNode(t *table, key any) *hashNode {
	if key == nil || len(t.nodes) == 0 {
		return nil
	}
	n := r.mainNode(t, key)
	for ; n != nil && !r.rawEqual(n.key, key); n = n.next {
		r.chargeSteps(1)
	}
	return n
}

func (r *interpreter) get(t *table, key any) any {
	if slot := r.findSlot(t, key); slot != nil {
		return *slot
	}
	return nil
}

func (r *interpreter) getInt(t *table, i int) any {
	if i > 0 && i <= len(t.array) {
		return t.array[i-1]
	}
	return r.get(t, float64(i))
}

func (r *interpreter) set(t *table, key, value any) { *r.findOrAddSlot(t, key) = value }

func (r *interpreter) checkWritable(t *table) {
	if t.readOnly {
		r.raise("Attempt to modify a readonly table")
	}
}

// findOrAddSlot is find for a write, and adds the key if that is new.
func (r *interpreter) findOrAddSlot(t *table, key any) *any {
	r.checkWritable(t)
	r.chargeSteps(1)
	if slot := r.findSlot(t, key); slot != nil {
		return slot
	}
	if key == nil {
		r.raise("table index is nil")
	} else if n, ok := key.(float64); ok && math.IsNaN(n) {
		r.raise("table index is NaN")
	}
	if len(t.nodes) > 0 {
		if n := r.allocateNode(t, r.mainNode(t, key)); n != nil {
			n.key = key
			n.value = nil
			return &n.value
		}
	}
	r.rehash(t, key)
	return r.findOrAddSlot(t, key)
}

// allocateNode gives a node for a new key with a home, or nil if the table is full. A key that is there, and
// not at its own home, has to move.
func (r *interpreter) allocateNode(t *table, main *hashNode) *hashNode {
	if main.value == nil {
		return main
	}
	for t.free > 0 && t.nodes[t.free-1].key != nil {
		t.free--
	}
	if t.free == 0 {
		return nil
	}
	t.free--
	spare, before := &t.nodes[t.free], r.mainNode(t, main.key)
	if before == main {
		spare.next, main.next = main.next, spare
		return spare
	}
	for ; before.next != main; before = before.next {
		r.chargeSteps(1)
	}
	spare.key = main.key
	spare.value = main.value
	spare.next = main.next
	before.next, main.next = spare, nil
	return main
}

// rehash makes room for a key. The array becomes the largest power of two that is more than half full.
func (r *interpreter) rehash(t *table, key any) {
	r.chargeSteps((len(t.array) + len(t.nodes)) / 4)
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

func (r *interpreter) resize(t *table, elements, keys int) {
	array := t.array
	nodes := t.nodes
	if keys > 0 {
		keys = 1 << bits.Len(uint(keys-1))
	}
	// A table pays for its growth only, so that a queue can go on. The rest counts as work.
	r.chargeMemory(keys-len(nodes), entryBytes)
	r.chargeMemory(elements-len(array), slotBytes)
	r.chargeSteps(keys / 4)
	t.nodes = make([]hashNode, keys)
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
func (r *interpreter) setList(t *table, stored int, values []any) {
	if len(values) == 0 {
		return
	}
	r.chargeSteps(len(values))
	if stored+len(values) > len(t.array) {
		r.resize(t, stored+len(values), len(t.nodes))
	}
	copy(t.array[stored:], values)
}

// listLength is the length of a list: a key with a value that is followed by none, or 0.
func (r *interpreter) listLength(t *table) int {
	low := 0
	high := len(t.array)
	if high == 0 || t.array[high-1] != nil {
		for low, high = high, high+1; r.getInt(t, high) != nil; low, high = high, 2*high {
			if high >= 1<<30 {
				r.stop(limitError("a list has too large gaps for a length"))
			}
		}
	}
	r.chargeSteps(bits.Len(uint(high-low)) / 4)
	for high-low > 1 {
		if middle := (low + high) / 2; r.getInt(t, middle) == nil {
			high = middle
		} else {
			low = middle
		}
	}
	return low
}

// entries gives keys and values in the order of a traversal, from a place on. The places of the nodes
// follow those of the array.
func (r *interpreter) entries(t *table, from int) iter.Seq2[any, any] {
	return func(yield func(key, value any) bool) {
		for i := from; i < len(t.array)+len(t.nodes); i++ {
			r.chargeSteps(1)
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

// positionAfter gives the place from which a traversal goes on behind a key.
func (r *interpreter) positionAfter(t *table, key any) int {
	if i := arrayPosition(key); key == nil || (i > 0 && i <= len(t.array)) {
		return i
	}
	n := r.findNode(t, key)
	if n == nil {
		r.raise("invalid key to 'next'")
	}
	return len(t.array) + int(n.index) + 1
}
