package script

import (
	"iter"
	"math"
	"math/bits"
	"slices"
)

// A table is a Lua table. It has an array part for the keys 1 to n, and a chained scatter table for all other keys
// (Ierusalimschy et al., "The Implementation of Lua 5.0", section 4).
//
// Scripts can observe the layout through the order of pairs and cjson.encode, and the length of a list with holes.
// Hashes, sizes and the choice of free nodes must therefore match Redis.
type table struct {
	array []any
	// nodes is the hash part. Its length is zero or a power of two.
	nodes []hashNode
	// free is where the backward search for a free node starts. All of nodes[free:] are in use.
	free     int
	meta     *table
	id       uint32
	readOnly bool
}

// A hashNode is an entry in a table's hash part. It keeps its key when the value becomes nil, so that a traversal
// can continue from that key.
//
// Invariant: every key with a non-nil value is reachable by following next from the key's main node.
type hashNode struct {
	key, value any
	next       *hashNode
	// index is the node's position in table.nodes.
	index int32
}

// maxArrayBits limits a table's array part to 1<<maxArrayBits elements.
const maxArrayBits = 26

func (r *interpreter) newTable(elements, keys int) *table {
	r.chargeMemory(1, objectBytes)
	t := &table{id: r.newID()}
	r.resize(t, elements, keys)
	return t
}

// arrayPosition returns key as an int if it could be stored in a table's array part, and 0 otherwise.
func arrayPosition(key any) int {
	if n, ok := key.(float64); ok && n >= 1 && n <= 1<<maxArrayBits && n == float64(int(n)) {
		return int(n)
	}
	return 0
}

// nodeAtHashOf returns the node that key hashes to, where a lookup starts. t.nodes must not be empty.
func (r *interpreter) nodeAtHashOf(t *table, key any) *hashNode {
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

// findSlot returns a pointer to the value of key in t, or nil if t has no slot for key.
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
	n := r.nodeAtHashOf(t, key)
	for ; n != nil && !r.rawEqual(n.key, key); n = n.next {
		r.chargeSteps(1)
	}
	return n
}

func (r *interpreter) rawGet(t *table, key any) any {
	if slot := r.findSlot(t, key); slot != nil {
		return *slot
	}
	return nil
}

func (r *interpreter) rawGetIndex(t *table, i int) any {
	if i > 0 && i <= len(t.array) {
		return t.array[i-1]
	}
	return r.rawGet(t, float64(i))
}

func (r *interpreter) rawSet(t *table, key, value any) { *r.findOrAddSlot(t, key) = value }

func (r *interpreter) checkWritable(t *table) {
	if t.readOnly {
		r.raise("Attempt to modify a readonly table")
	}
}

// findOrAddSlot returns a pointer through which to write the value of key, adding the key if necessary.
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
		if n := r.allocateNode(t, r.nodeAtHashOf(t, key)); n != nil {
			n.key = key
			n.value = nil
			return &n.value
		}
	}
	r.rehash(t, key)
	return r.findOrAddSlot(t, key)
}

// allocateNode returns a node for a new key that hashes to main, or nil if the table is full. If main is occupied
// by a key that hashes elsewhere, that key is moved.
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
	spare := &t.nodes[t.free]
	before := r.nodeAtHashOf(t, main.key)
	if before == main {
		spare.next = main.next
		main.next = spare
		return spare
	}
	for ; before.next != main; before = before.next {
		r.chargeSteps(1)
	}
	spare.key = main.key
	spare.value = main.value
	spare.next = main.next
	before.next = spare
	main.next = nil
	return main
}

// rehash resizes t so that key can be added. The array part gets the largest power-of-two size at which it is more
// than half full.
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
	// Charge memory only for growth, so that a table used as a queue does not exhaust the limit. The rebuild is
	// charged as steps.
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
			r.rawSet(t, float64(i+1), array[i])
		}
	}
	for _, n := range slices.Backward(nodes) {
		if n.value != nil {
			r.rawSet(t, n.key, n.value)
		}
	}
}

// setList copies values into t's array part at the given offset, growing the array if necessary.
func (r *interpreter) setList(t *table, offset int, values []any) {
	if len(values) == 0 {
		return
	}
	r.chargeSteps(len(values))
	if offset+len(values) > len(t.array) {
		r.resize(t, offset+len(values), len(t.nodes))
	}
	copy(t.array[offset:], values)
}

// listLength implements the # operator. It returns an n for which t[n] is set and t[n+1] is nil, or 0.
func (r *interpreter) listLength(t *table) int {
	low := 0
	high := len(t.array)
	if high == 0 || t.array[high-1] != nil {
		for low, high = high, high+1; r.rawGetIndex(t, high) != nil; low, high = high, 2*high {
			if high >= 1<<30 {
				r.abort(limitError("a list is too sparse to have a length"))
			}
		}
	}
	r.chargeSteps(bits.Len(uint(high-low)) / 4)
	for high-low > 1 {
		if middle := (low + high) / 2; r.rawGetIndex(t, middle) == nil {
			high = middle
		} else {
			low = middle
		}
	}
	return low
}

// entries iterates over t's keys and values, starting at position from. Positions cover the array part first, then
// the hash part.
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

// positionAfter returns the position at which a traversal of t continues after key.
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
