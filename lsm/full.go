package lsm

import (
	"errors"
	"fmt"
	"path"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/wal"
)

// A tree opens even on a completely full volume with no reserve or room file to give
// up. It replays the log and serves reads, and refuses writes until there is space for
// a new segment.

// makeRoom retries opening on a full volume: first after releasing the reserved space,
// then in a mode that needs no space.
func makeRoom(open func(full bool) (*Tree, error), o *Options, dir string, err error) (*Tree, error) {
	for _, name := range []string{base.ReserveName, base.RoomName} {
		if o.FS.Remove(path.Join(dir, name)) == nil {
			o.Logger.Warn("lsm: the volume is full; what was kept for that is used", "file", name, "error", err)
			t, again := open(false)
			if !errors.Is(again, ErrNoSpace) {
				return t, again
			}
			err = again
		}
	}
	o.Logger.Warn("lsm: the volume is full, and nothing can be written before there is room", "error", err)
	return open(true)
}

// wait starts the log without a segment, because creating one failed with cause.
//
// The possibly unsynced tail must be durable before it becomes visible. It is rewritten
// in place, and again in the first group of the next segment.
func (r *recovery) wait(from uint64, found wal.Recovered, cause error) error {
	t := r.t
	if !t.o.full || !errors.Is(cause, ErrNoSpace) || t.log.Err() != nil || from == 0 || r.loss.LogFrom != 0 || len(r.loss.Remove) > 0 {
		return cause
	}
	if len(found.Tail) > 0 {
		for _, n := range found.Live {
			if n < found.At.Segment {
				continue
			}
			name := path.Join(t.dir, base.LogName(n))
			f, err := t.o.FS.OpenReadWrite(name)
			if err != nil {
				return err
			}
			if err := errors.Join(manifest.WriteAgain(f, name), f.Close()); err != nil {
				return err
			}
		}
	}
	t.tail = slices.Clone(found.Tail)
	t.refusing.Store(t.o.Sync.lazy)
	r.mems[0].first = slices.Concat(found.Live, []uint64{from})[0]
	return nil
}

// applyTail inserts that tail into the new segment's memtable as well, so that
// tombstones that supersede its records are not purged while the log still has them.
func (t *Tree) applyTail(m *mem) {
	for b := t.tail; len(b) > 0; {
		r, n, err := base.DecodeRecord(b)
		if err != nil {
			panic(fmt.Sprintf("lsm: a record that was recovered: %v", err))
		}
		m.Apply(&r)
		b = b[n:]
	}
	t.tail = nil
}
