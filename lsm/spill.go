package lsm

import (
	"errors"
	"path"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/wal"
)

// The size of the log follows from the memory of the last process, which may have had much more. So
// recovery spills: whenever its memtables have used up their share of the budget, it writes them to
// tables. Once it has, it writes the rest too, and begins the log anew.
//
// The manifest gets these tables only when the whole log has been read. On a volume that has no room
// for them, recovery keeps everything in memory instead: see openOnFullVolume.

const (
	// memoryPerLogged bounds, roughly, how much memory a memtable takes for each byte of the log.
	memoryPerLogged = 4
	// minReplayDivisor is the part of a memtable, as a divisor, that is replayed at least between two
	// looks at the memory.
	minReplayDivisor = 16
)

// spillState are the tables that a recovery has written, and the manifest does not name yet.
type spillState struct {
	tables []manifest.Table
	// unchecked is how much more of the log may be replayed before the memory is looked at. Each look
	// has to wait for the replayQueue.
	unchecked int64
	err       error // of a spill that has failed, which says nothing about the log
}

// spareMemory is what the replayed memtables leave of their share of the budget.
func (r *recovery) spareMemory() int64 {
	spare := int64(r.t.o.MaxMemtables) * r.t.o.MemtableBytes
	for _, m := range r.mems {
		spare -= m.Bytes()
	}
	return spare
}

// spillIfDue makes room in memory, if that is needed, before n more bytes of the log are replayed.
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

// exceededMemory reports whether the log was too large for the memory. Its tail counts twice, since renew
// has that in memory once more.
func (r *recovery) exceededMemory(tail wal.Tail) bool {
	return len(r.spills.tables) > 0 || (tail.Bytes > r.spareMemory() && !r.t.o.volumeFull)
}

// spill writes the memtables to tables, and frees them.
func (r *recovery) spill() error {
	for len(r.mems) > 0 {
		m := r.mems[0]
		out, tables, err := r.t.writeMemtable(m, 0)
		r.t.pacing.flushing.Store(0)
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

// spillAndRestartLog writes all that was replayed to tables, and begins the log anew. The manifest gets the
// tables first, because the new segment's empty group replaces the log's tail.
func (r *recovery) spillAndRestartLog() error {
	t := r.t
	if err := r.spill(); err != nil {
		return err
	}
	e := r.loss
	e.Add = r.spills.tables
	err := r.commitEdit(e)
	mayBeNamed := err == nil || t.manifest.Err() != nil // A failed sync leaves that open.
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

// removeSpills removes the tables of a recovery that has failed. The next Open that succeeds removes
// what this cannot.
func (r *recovery) removeSpills() {
	for _, m := range r.spills.tables {
		r.t.o.FS.Remove(path.Join(r.t.dir, base.TableName(m.ID)))
	}
}
