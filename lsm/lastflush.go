package lsm

// Close flushes a log of middling size. Otherwise a program that is run often and writes little would
// replay the same log at each Open. A shorter one is not worth its tables, and a longer one would delay Close.
const (
	shortLogBytes = 128 << 10
	longLogBytes  = 32 << 20
)

// A lastFlush is the flush that Close waits for.
type lastFlush struct {
	flushed, refused <-chan struct{} // nil if there is none
}

// beginLastFlush seals the active memtable if its flush is worthwhile, and has neither to queue nor to
// make room. It is called by logLoop when all is committed.
func (t *Tree) beginLastFlush() {
	m := t.active.Load()
	logged := m.raw.Load()
	if logged <= shortLogBytes || logged > longLogBytes || t.log.Segment() == 0 {
		return
	}
	if t.newestSealed() != nil || t.crowded() || t.full.Load() || t.space.tight.Load() {
		return
	}
	t.mu.Lock()
	refused := t.mu.refused
	t.mu.Unlock()
	err := t.rotate(false)
	switch {
	case err == nil:
		t.last = lastFlush{m.flushed, refused}
	case t.log.Err() != nil:
		t.fail(err)
	}
}

// awaitLastFlush follows the end of logLoop. If the flush finds no space, the log keeps the records.
func (t *Tree) awaitLastFlush() {
	if t.last.flushed == nil {
		return
	}
	select {
	case <-t.last.flushed:
	case <-t.last.refused:
	case <-t.failed:
	}
}
