package restore

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"path"
	"slices"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// hintBatchBytes is how much of a source's hints is written with one sync.
const hintBatchBytes = 256 << 10

// A source is a directory that Run reads. An engine writes when it opens, so it runs
// in a working directory: manifest and log are copied there, tables are read in place.
type source struct {
	dir          string
	lock         io.Closer
	store        *store.Idle
	borrowed     bool // somebody else closes the store
	contents     *store.Contents
	horizonValid ring.Set // the partitions in which its horizon counts
	handedOver   ring.Set // those that it has handed over and not yet dropped
}

// A cursor is one scan of a source.
type cursor struct {
	*source
	next         func() (lsm.Record, error, bool)
	head         lsm.Record
	hasHead      bool // there is a head
	atCurrentKey bool // it belongs to the key that is being joined
}

func (src *source) open(life *run.Life, fsys vfs.FS, cold, work string) error {
	if err := store.CheckFinished(fsys, src.dir); err != nil {
		return err
	}
	data := store.DataDir(src.dir)
	names, err := fsys.List(data)
	if src.dir == "" || errors.Is(err, fs.ErrNotExist) {
		return store.ErrNoMember
	}
	// A running node has both files. Lock would create a missing one.
	if slices.Contains(names, "manifest") && slices.Contains(names, "lock") {
		if src.lock, err = fsys.Lock(path.Join(data, "lock")); err == nil {
			names, err = fsys.List(data)
		}
	}
	if err = cmp.Or(err, fsys.MkdirAll(work)); err != nil {
		return err
	}
	view := tableOverlayFS{fsys, map[string]string{}}
	for _, name := range names {
		if err := view.add(path.Join(data, name), path.Join(work, name)); err != nil {
			return err
		}
	}
	cfg := store.Config{Dir: src.dir, FS: view}
	if cold != "" {
		cfg.ColdDir = path.Join(work, "cold")
		cfg.ColdAfter = math.MaxInt64 // nothing more moves there
		if err := view.addCold(cold, cfg.ColdDir); err != nil {
			return err
		}
	}
	s, err := store.OpenIdle(life, cfg, work)
	if err != nil {
		return err
	}
	src.store = s
	if src.contents, err = s.Describe(fsys); err != nil {
		return err
	}
	if s.Store.Place().Self >= 0 {
		src.handedOver = s.Store.Moves.Leftover()
	}
	return nil
}

func (src *source) close() {
	if src.store != nil && !src.borrowed {
		src.store.Close() // what it wrote is thrown away
	}
	if src.lock != nil {
		src.lock.Close()
	}
}

// advance reads the next record into head.
func (src *cursor) advance() (err error) {
	for {
		src.head, err, src.hasHead = src.next()
		if err != nil || !src.hasHead || src.handedOver == nil || !src.handedOver.Has(src.store.Store.Place().Ring.Partition(src.head.Token)) {
			return err
		}
	}
}

// record is what the source holds of the key that is being joined.
func (src *cursor) record() replica.Record {
	if !src.atCurrentKey {
		return replica.Record{}
	}
	return store.Record(src.head)
}

// copyHints stores the source's hints as records. Counted or not, each may be the last
// copy of an acknowledged write.
func (src *source) copyHints(to *store.Idle) error {
	var batch []lsm.Record
	var size int64
	for e, err := range src.store.Store.ScanOutbox {
		if err != nil {
			return err
		} else if !bytes.HasPrefix(e.Key, []byte(replica.HintPrefix)) {
			continue
		}
		hint, err := replica.DecodeHint(bytes.Clone(e.Key), bytes.Clone(e.Value))
		rec, bad := store.EngineRecord(&hint.KeyRecord)
		if err = cmp.Or(err, bad); err != nil {
			return fmt.Errorf("%w: %s: %w", lsm.ErrCorrupt, group.Quote(string(e.Key)), err)
		}
		batch = append(batch, rec)
		size = size + e.Size()
		if size >= hintBatchBytes {
			if err := to.Add(batch); err != nil {
				return err
			}
			batch = nil
			size = 0
		}
	}
	return to.Add(batch)
}
