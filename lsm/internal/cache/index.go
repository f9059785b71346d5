package cache

import "sync/atomic"

// A word of the index: tag 30 | uses 2 | ref 32. A free one is 0.
//
// The tag is a part of the hash that also says where a search for it begins, so
// that words move without a look at their records.
const (
	tagBits   = 30
	tagShift  = 34
	usesShift = 32
	maxUses   = 3
)

// hashTag gives bits of the hash that neither choose the shard nor the generation.
func hashTag(hash uint64) uint64 { return hash >> 16 & (1<<tagBits - 1) }

func makeIndexWord(tag, uses uint64, r recordRef) uint64 {
	return tag<<tagShift | uses<<usesShift | uint64(r)
}

func useCount(w uint64) uint64 { return w >> usesShift & maxUses }

// index is a hash table of words with linear probing. Whoever changes it has the
// shard's lock for itself, but for use.
type index struct {
	words []uint64
	used  int
}

// isFull reports whether no word may be added: searches would take too long.
func (x *index) isFull() bool { return x.used >= len(x.words)-len(x.words)/8 }

// shouldGrow reports whether the index should grow, if it may.
func (x *index) shouldGrow() bool { return x.used >= len(x.words)/8*5 }

// homeSlot is where a search for a tag begins.
func (x *index) homeSlot(tag uint64) int { return int(tag * uint64(len(x.words)) >> tagBits) }

func (x *index) nextSlot(i int) int {
	i++
	if i == len(x.words) {
		return 0
	}
	return i
}

// add adds a word. There is room.
func (x *index) add(w uint64) {
	i := x.homeSlot(w >> tagShift)
	for x.words[i] != 0 {
		i = x.nextSlot(i)
	}
	x.words[i] = w
	x.used++
}

// findRef finds the word of a record in place.
func (x *index) findRef(tag uint64, r recordRef) (i int, ok bool) {
	for i = x.homeSlot(tag); x.words[i] != 0; i = x.nextSlot(i) {
		if w := x.words[i]; w>>tagShift == tag && recordRef(w) == r {
			return i, true
		}
	}
	return 0, false
}

// remove frees a word and moves those behind it up, so that no search ends early.
func (x *index) remove(i int) {
	n := len(x.words)
	for j := x.nextSlot(i); x.words[j] != 0; j = x.nextSlot(j) {
		// The word at j may move to i if its search passes i on the way to j.
		if home := x.homeSlot(x.words[j] >> tagShift); (j-home+n)%n >= (j-i+n)%n {
			x.words[i] = x.words[j]
			i = j
		}
	}
	x.words[i] = 0
	x.used--
}

// noteUse notes a use of the word at i, which was w. Other readers may do so too.
func (x *index) noteUse(i int, w uint64) {
	if useCount(w) < maxUses {
		atomic.CompareAndSwapUint64(&x.words[i], w, w+1<<usesShift)
	}
}
