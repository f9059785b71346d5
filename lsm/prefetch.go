package lsm

// PrefetchTokens is how many tokens are best given to one Prefetch.
const PrefetchTokens = 32

// Prefetch has the processor fetch what memory holds of tokens that are about to be read or
// written. A lookup otherwise spends most of its time waiting, first for the index and then for
// the record. It changes nothing and never touches the disk.
func (t *Tree) Prefetch(tokens ...uint64) {
	l := t.lookups.Get().(*lookup)
	if v := t.acquire(l.slot); v != nil {
		t.prefetch(v, tokens)
		t.release(v, l.slot)
	}
	t.lookups.Put(l)
}

func (t *Tree) prefetch(v *version, tokens []uint64) {
	for _, token := range tokens {
		v.mems[0].PrefetchSlot(token)
		t.cache.PrefetchSlot(token)
	}
	for _, token := range tokens {
		v.mems[0].PrefetchRecord(token)
		t.cache.PrefetchRecord(token)
	}
}
