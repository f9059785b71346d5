package memtable

import (
	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/lsm/internal/base"
)

// PrefetchSlot asks the processor for the part of the index where a token is looked for.
func (t *Table) PrefetchSlot(token uint64) {
	if t.some.Load() {
		x := t.shard(token).index.Load()
		prefetch.Word(&x.slots[base.Mix(token)&uint64(len(x.slots)-1)])
	}
}

// PrefetchRecord waits for that part, and asks for the record.
func (t *Table) PrefetchRecord(token uint64) {
	if !t.some.Load() {
		return
	}
	s := t.shard(token)
	x := s.index.Load()
	for i, n := base.Mix(token), 0; n < maxProbe; i, n = i+1, n+1 {
		slot := &x.slots[i&uint64(len(x.slots)-1)]
		switch p := slot.ref(); {
		case p == 0:
			return
		case slot.token.Load() == token:
			prefetch.Head((*s.slabs.Load())[p.slab()][p.off():])
			return
		}
	}
}
