package lsm

// Log segments, the reserve and the memtable grow with the writers, whatever remains of their records. A
// tree at rest gives that back, so that its disk and memory follow the live data.

const (
	// A tree at rest keeps a log of up to restingLogBytes, or of one part in restingLogShare of its tables.
	// The share keeps a large tree with a slow writer from making many tiny tables.
	restingLogBytes = 2 << 20
	restingLogShare = 16
)

// shrink flushes a log that is too large for the tree, and lets the next segments and the reserve
// begin small again. It is called by surveyLoop while the tree is at rest.
func (t *Tree) shrink() error {
	if !t.logOversized() {
		return nil
	}
	if err := t.log.Shrink(); err != nil {
		return err
	}
	if t.flushAll(&rotation{patient: true, force: true}) != nil {
		return nil // flushLoop reports its own failures
	}
	return t.shrinkReserve()
}

// logOversized reports whether the active memtable's records, or the largest segment, are more than a
// tree at rest keeps.
func (t *Tree) logOversized() bool {
	v := t.acquire(0)
	defer t.release(v, 0)
	var tables int64
	for f := range v.tables() {
		tables += int64(f.Bytes)
	}
	return max(v.mems[0].raw.Load(), t.log.Largest()) > max(restingLogBytes, tables/restingLogShare)
}
