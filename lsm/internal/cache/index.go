package cache

import "sync/atomic"

// Each index entry is one 64-bit word: a 30-bit hash tag, a 2-bit use count and a 32-bit recordRef. An empty slot
// is 0.
//
// The tag also determines where probing starts, so entries can be moved without reading their records.
const (
	tagBits   = 30
	tagShift  = 34
	usesShift = 32
	maxUses   = 3
)

// hashTag returns 30 bits of hash that are not used to select the shard or the generation counter.
func hashTag(hash uint64) uint64 { return hash >> 16 & (1<<tagBits - 1) }

func makeIndexWord(tag, uses uint64, r recordRef) uint64 {
	return tag<<tagShift | uses<<usesShift | uint64(r)
}

func useCount(w uint64) uint64 { return w >> usesShift & maxUses }

// An index is a hash table with linear probing. All changes except incrementUseCount require the shard's exclusive lock.
type index struct {
	words []uint64
	used  int
}

// isFull reports whether the load factor has reached 7/8, beyond which probing would be too slow.
func (x *index) isFull() bool { return x.used >= len(x.words)-len(x.words)/8 }

// shouldGrow reports whether the load factor has reached 5/8.
func (x *index) shouldGrow() bool { return x.used >= len(x.words)/8*5 }

// homeSlot returns the slot at which probing for tag starts.
func (x *index) homeSlot(tag uint64) int { return int(tag * uint64(len(x.words)) >> tagBits) }

func (x *index) nextSlot(i int) int {
	i++
	if i == len(x.words) {
		return 0
	}
	return i
}

// add inserts the entry w. The index must have an empty slot.
func (x *index) add(w uint64) {
	i := x.homeSlot(w >> tagShift)
	for x.words[i] != 0 {
		i = x.nextSlot(i)
	}
	x.words[i] = w
	x.used++
}

// findRef returns the slot of the entry that has the given tag and points to r.
func (x *index) findRef(tag uint64, r recordRef) (i int, ok bool) {
	for i = x.homeSlot(tag); x.words[i] != 0; i = x.nextSlot(i) {
		if w := x.words[i]; w>>tagShift == tag && recordRef(w) == r {
			return i, true
		}
	}
	return 0, false
}

// remove empties slot i and shifts later entries back, so that the gap does not end a probe early.
func (x *index) remove(i int) {
	n := len(x.words)
	for j := x.nextSlot(i); x.words[j] != 0; j = x.nextSlot(j) {
		// Move the entry in slot j back into the gap at i, unless the gap lies before the slot where lookups for
		// that entry start.
		if home := x.homeSlot(x.words[j] >> tagShift); (j-home+n)%n >= (j-i+n)%n {
			x.words[i] = x.words[j]
			i = j
		}
	}
	x.words[i] = 0
	x.used--
}

// incrementUseCount increments the use count of slot i if it still holds w. Readers may call it concurrently.
func (x *index) incrementUseCount(i int, w uint64) {
	if useCount(w) < maxUses {
		atomic.CompareAndSwapUint64(&x.words[i], w, w+1<<usesShift)
	}
}
