package lsm

import (
	"errors"
	"path"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/wal"
)

// The previous process may have had a larger memory budget, so its WAL may not fit into our memtables. Recovery
// then spills: whenever the memtables reach their budget, it writes them to tables. After any spill it also writes
// the remaining records to tables and starts an empty WAL.
//
// The tables are added to the manifest only after the whole WAL has been read. If the volume has no space for them,
// recovery keeps everything in memory instead (see openOnFullVolume).

const (
	// memoryPerLogged bounds, roughly, how much memory a memtable takes for each byte of the log.
	memoryPerLogged = 4
	// At least 1/minReplayDivisor of a memtable is replayed between two checks of memory usage.
	minReplayDivisor = 16
)

// spillState tracks the tables that recovery has written but not yet added to the manifest.
type spillState struct {
	tables []manifest.Table
	// unchecked is how many more WAL bytes may be replayed before memory usage is checked. Checks are rare because
	// each must drain the replayQueue.
	unchecked int64
	// err is the error from writing memtables to tables. It is kept separately so that it is not mistaken for WAL
	// corruption.
	err error
}

// spareMemory returns the unused part of the memtables' memory budget.
func (r *recovery) spareMemory() int64 {
	spare := int64(r.t.o.MaxMemtables) * r.t.o.MemtableBytes
	for _, m := range r.mems {
		spare -= m.Bytes()
	}
	return spare
}

// spillIfDue writes the memtables to tables if they have used up their budget. It is called before n more WAL bytes
// are replayed.
func (r *recovery) spillIfDue(n int) error {
	r.spills.unchecked -= int64(n)
	if r.spills.unchecked >= 0 || r.t.o.volumeFull {
		return nil
	}
	if err := r.replayQueue.flush(); err != nil {
		return err
	}
	if r.spareMemory() <= 0 {
		r.spills.err = r.spill()
	}
	r.spills.unchecked = max(r.spareMemory()/memoryPerLogged, r.t.o.MemtableBytes/minReplayDivisor) - int64(n)
	return r.spills.err
}

// exceededMemory reports whether the WAL was too large for the memory budget. The unsynced tail counts twice, since
// startNewSegment makes a copy of it.
func (r *recovery) exceededMemory(tail wal.UnsyncedTail) bool {
	return len(r.spills.tables) > 0 || (tail.Bytes > r.spareMemory() && !r.t.o.volumeFull)
}

// spill writes the memtables to tables, and frees them.
func (r *recovery) spill() error {
	for len(r.mems) > 0 {
		m := r.mems[0]
		out, tables, err := r.t.writeMemtable(m, 0)
		r.t.pacer.flushing.Store(0)
		if err != nil {
			return out.abandon(err)
		}
		for _, f := range tables {
			r.spills.tables = append(r.spills.tables, f.Table)
			err = errors.Join(err, f.discard())
		}
		if err != nil {
			return err
		}
		m.Free()
		r.mems = r.mems[1:]
	}
	return nil
}

// spillAndRestartLog writes all replayed records to tables and starts an empty WAL. It adds the tables to the
// manifest first, because starting the new segment discards the old WAL's unsynced tail.
func (r *recovery) spillAndRestartLog() error {
	t := r.t
	if err := r.spill(); err != nil {
		return err
	}
	e := r.loss
	e.Add = r.spills.tables
	err := r.commitEdit(e)
	mayBeNamed := err == nil || t.manifest.Err() != nil // After a failed sync, the edit may be on disk.
	if mayBeNamed {
		r.spills.tables = nil
	}
	if err != nil {
		return err
	}
	if err := t.log.Rotate(make([]byte, wal.GroupHeaderBytes)); err != nil {
		return err
	}
	r.mems = []*memTable{t.newMemtable(t.log.Segment(), 0)}
	return r.commitEdit(manifest.Edit{LogFrom: t.log.Segment()})
}

// removeSpilledTables removes the tables written by a failed recovery. Errors are ignored, since the next successful Open
// removes orphans.
func (r *recovery) removeSpilledTables() {
	for _, m := range r.spills.tables {
		r.t.o.FS.Remove(path.Join(r.t.dir, base.TableName(m.ID)))
	}
}
