package lsm

import "example.com/kvstore/lsm/vfs"

// A file system that discards freed blocks can stall the whole device while a large table is deleted. While callers
// need short transfers, an obsolete table therefore loses its name at once, but its space only step by step.

const (
	// truncateBytes is how much of an unlinked table is freed at once.
	truncateBytes = 1 << 20
	// After each truncation the tree pauses truncatePauseFactor times as long as it took, up to maxPause.
	truncatePauseFactor = 4
	// maxUnlinkedTables limits the descriptors that unlinked tables hold.
	maxUnlinkedTables = 16
)

// An unlinker is a file system that can remove a file without freeing its space yet.
type unlinker interface {
	Unlink(name string) (vfs.File, error)
}

// removeObsoleteTable deletes the file of f, which must be closed.
func (t *Tree) removeObsoleteTable(f *tableFile) {
	fsys, ok := t.o.FS.(unlinker)
	// Unlinked tables count as used space, so even a full queue of them must not make the tree refuse puts.
	hasSpareSpace := -t.space.shortfall.Load() > maxUnlinkedTables*int64(f.Bytes)
	if !ok || f.Bytes <= truncateBytes || !hasSpareSpace || !t.mayFreeSpaceSlowly() {
		t.removeOrRetryLater(f.name())
		return
	}
	t.unfreedTables.Add(1)
	file, err := fsys.Unlink(f.name())
	if err != nil {
		t.removeOrRetryLater(f.name())
	}
	if file == nil {
		t.unfreedTables.Add(-1)
		return
	}
	select {
	case t.unlinkedTables <- file:
		wake(t.compactSignal)
	default:
		file.Close()
		t.unfreedTables.Add(-1)
	}
}

func (t *Tree) mayFreeSpaceSlowly() bool {
	isUrgent := t.space.refusingPuts.Load() || t.flushBlocked.Load() || t.compactionPressure() > highPressure
	return !t.closing.Load() && !isUrgent && t.needsShortTransfers()
}

// freeUnlinkedTables frees the space of the tables that removeObsoleteTable has queued.
func (t *Tree) freeUnlinkedTables() {
	for {
		select {
		case file := <-t.unlinkedTables:
			t.truncateAndClose(file)
			t.unfreedTables.Add(-1)
		default:
			return
		}
	}
}

// truncateAndClose ignores errors, because closing the file frees whatever is left of it.
func (t *Tree) truncateAndClose(file vfs.File) {
	defer file.Close()
	size, err := file.Size()
	for err == nil && size > 0 && t.mayFreeSpaceSlowly() {
		size = max(size-truncateBytes, 0)
		began := t.timeSinceOpen()
		err = file.Truncate(size)
		t.sleepUnlessStopping(min(truncatePauseFactor*(t.timeSinceOpen()-began), maxPause))
	}
}
