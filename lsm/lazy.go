package lsm

import (
	"slices"

	"example.com/kvstore/lsm/internal/defences"
)

// Under a lazy policy a writer inserts its records into the memtable itself, and the
// log goroutine may write them only after that memtable was sealed. Such records,
// called strays, land in a later segment than their memtable's. They outlive its flush,
// and Open replays them. That is harmless, since joins are idempotent, unless the
// tombstone that superseded them was purged or their range was dropped meanwhile.
//
// Invariant I5: a key is not purged, nor a range dropped, while the log may hold
// strays of a table that has it.

// strays returns the number of the last memtable whose segments may hold strays of the
// memtables that have no writers left. Those writers have submitted all their records,
// and the log goroutine writes them within one more rotation.
func (t *Tree) strays() uint64 {
	if !t.o.Sync.lazy || !defences.PurgeStrays {
		return 0
	}
	return t.active.Load().number + 1
}

// strayed reports whether the log may hold strays of records in the table.
func (f *tableFile) strayed() bool { return f.strays > f.t.flushed.Load() }

func (r *run) strayed() bool { return slices.ContainsFunc(r.files, (*tableFile).strayed) }

// strays returns the highest strays value of the tables in runs.
func strays(runs []*run) (last uint64) {
	for _, r := range runs {
		for _, f := range r.files {
			last = max(last, f.strays)
		}
	}
	return last
}

// flushStrays is like Flush, but also clears the log of strays written before the call.
// It is for those who only free space.
func (t *Tree) flushStrays() error {
	err := t.flushAll(&rotation{patient: true})
	for last := t.strays(); err == nil && t.flushed.Load() < last; {
		err = t.flushAll(&rotation{patient: true, force: true})
	}
	return err
}
