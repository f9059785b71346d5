package lsm

import (
	"fmt"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/wal"
)

// show joins the records of the chosen entries into the active memtable, in
// order, and sets their Newer.
func (t *Tree) show(g wal.Group, chosen func(*wal.Entry) bool) {
	last := len(g.Entries) // lazy writers have mostly shown their records themselves
	for last > 0 && !chosen(&g.Entries[last-1]) {
		last--
	}
	m, v := t.active.Load(), t.acquire(0)
	defer t.release(v, 0)
	b := g.Bytes[wal.GroupHeaderBytes:]
	for i := range last {
		if i%PrefetchTokens == 0 && last > 1 {
			t.prefetchEntries(v, g.Entries[i:min(last, i+PrefetchTokens)], chosen)
		}
		e := &g.Entries[i]
		take := chosen(e)
		for j := range e.Batch {
			r, n, err := base.DecodeRecord(b)
			if err != nil {
				panic(fmt.Sprintf("lsm: a record in the log's buffer: %v", err))
			}
			b = b[n:]
			if !take {
				continue
			}
			r.Exact = e.Batch[j].Exact
			inActive := m.Apply(&r)
			t.shown(&r)
			e.Batch[j].Newer = v.newer(t, &r, inActive)
		}
	}
}

// prefetchEntries prefetches the first record of each chosen entry.
func (t *Tree) prefetchEntries(v *version, entries []wal.Entry, chosen func(*wal.Entry) bool) {
	tokens := make([]uint64, 0, PrefetchTokens)
	for i := range entries {
		if e := &entries[i]; chosen(e) && len(e.Batch) > 0 {
			tokens = append(tokens, e.Batch[0].Token)
		}
	}
	t.prefetch(v.mems[:1], tokens)
}
