package lsm

import "example.com/kvstore/internal/base/prefetch"

// PrefetchTokens is how many tokens are best given to one Prefetch.
const PrefetchTokens = 32

// Prefetch has the processor fetch what memory holds of tokens that are about to be read or
// written. A lookup otherwise spends most of its time waiting, first for the index and then for
// the record. It changes nothing and never touches the disk.
func (t *Tree) Prefetch(tokens ...uint64) {
	l := t.lookups.Get().(*lookup)
	if v := t.acquire(l.slot); v != nil {
		mems := v.mems[:1]
		// A read also sets its mark (warm.go) and searches the sealed memtables. Without readers
		// the active one is enough.
		if read := v.mems[0].read.Load(); read != nil {
			for _, token := range tokens {
				prefetch.Word(read.Word(v.mems[0].mark(token)))
			}
			mems = v.mems
		}
		t.prefetch(mems, tokens)
		t.release(v, l.slot)
	}
	t.lookups.Put(l)
}

func (t *Tree) prefetch(mems []*mem, tokens []uint64) {
	for _, token := range tokens {
		for _, m := range mems {
			m.PrefetchSlot(token)
		}
		t.cache.PrefetchSlot(token)
	}
	for _, token := range tokens {
		for _, m := range mems {
			m.PrefetchRecord(token)
		}
		t.cache.PrefetchRecord(token)
	}
}
