package move

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// A directory that replaces a lost one gets its partitions by the pages of a move, though no
// partition moves (rule: fill). Package repair decides which, and from whom.

// maxDivertedBytes bounds the bytes of a chunk that are kept out of its tables.
const maxDivertedBytes = 16 << 20

// A Fill is a heal by pages.
type Fill struct {
	// Sources are, for each partition, enough complete owners. They have closed it up to Loss.UpTo since Began.
	Sources map[int][]uint64
	Loss    store.Loss
	Began   store.Moment
	// Stored is told of each page, and Healed of partitions that are complete again.
	Stored func(records, bytes int)
	Healed func(partitions int)
}

// CannotFill reports whether an error of Fill says that a source is too old to send pages.
func CannotFill(err error) bool { return errs.Is(err, errs.NotOwner, errs.Invalid) }

// Fill heals the partitions of job. After an error the next call goes on where this one was,
// unless the epoch has changed or more was lost. Only one goroutine may call it.
func (m *Mover) Fill(v *cluster.View, job *Fill) error {
	x := &m.rebuildPass
	x.mover = m
	x.view = v
	x.began = job.Began
	x.rebuild = job
	if x.cursorGeneration != job.Began {
		x.cursors = map[int]partitionCursor{}
		x.cursorGeneration = job.Began
	}
	f := x.newPrefetcher(v.Ring.Select(func(p int) bool { return job.Sources[p] != nil }))
	defer f.close()
	for f.hasMore() && !CannotFill(f.failed) {
		if err := x.rebuildChunk(f); errs.Is(err, errs.Overloaded) { // compactions are behind
			m.life.Pause(streamRetryDelay)
		} else if err != nil {
			return err
		}
	}
	return cmp.Or(f.failed, m.store.Unchanged(job.Began))
}

// RewindFill has a later Fill begin the partitions at their first token. That must precede an exchange of them: one with a
// damaged owner may bring purged values, which only a page that is held against them takes away again.
func (m *Mover) RewindFill(partitions ring.Set) {
	for p := range partitions.All() {
		delete(m.rebuildPass.cursors, p)
	}
}

// rebuildSources is sources for a fill. The one with the UID first comes first.
func (x *streamPass) rebuildSources(p int, first uint64) []cluster.Target {
	from := slices.DeleteFunc(x.view.Targets(nil, p), func(t cluster.Target) bool { return !slices.Contains(x.rebuild.Sources[p], t.UID) })
	if i := slices.IndexFunc(from, func(t cluster.Target) bool { return t.UID == first }); i > 0 {
		from[0], from[i] = from[i], from[0]
	}
	return from
}

// rebuildChunk stores pages for a while, and then declares the partitions healed that are whole. Only
// if it has taken no page does it fail with Overloaded.
func (x *streamPass) rebuildChunk(f *pagePrefetcher) error {
	reached := map[int]partitionCursor{}
	until := run.Now().Add(chunkTime)
	aside := recordsAboveHorizon{above: math.MaxUint64}
	err := x.mover.store.Moves.Ingest(x.view.Place, func(in *store.Intake) error {
		for size := 0; size < chunkBytes && run.Now().Before(until) && f.hasMore() && !CannotFill(f.failed); {
			pg := f.next()
			if pg == nil {
				continue
			}
			began := run.Now()
			reached[pg.partition], size = pg.after, size+pg.bytes
			records, err := pg.store(in, &aside)
			if err != nil {
				return err
			}
			x.rebuild.Stored(records, pg.bytes)
			worked := run.Since(began)
			f.finishPage(pg, worked, x.pauseAfterPage(pg, worked))
		}
		return nil
	})
	for i := 0; err == nil && i < len(aside.batches); i++ {
		err = x.writeThroughWAL(aside.batches[i])
	}
	if errs.Is(err, errs.Overloaded) && len(reached) > 0 { // the feed has gone past pages that are not stored
		return errs.NotReady
	} else if err != nil {
		return err
	}
	done := x.view.Ring.NewSet()
	horizons := make([]vclock.Dot, x.view.Ring.Partitions())
	for p, at := range reached {
		x.cursors[p] = at
		if at.done {
			done.Add(p)
			horizons[p] = store.HorizonDot(at.horizon.Recorded)
			delete(x.cursors, p)
		}
	}
	if done.Len() == 0 {
		return nil
	}
	if err := x.mover.store.Damage.Healed(x.rebuild.Loss, done, horizons, x.began); errs.Is(err, errs.Overloaded) {
		return errs.NotReady
	} else if err != nil {
		return err
	}
	x.rebuild.Healed(done.Len())
	return nil
}

// recordsAboveHorizon are the records of a chunk that lie above the horizon. They go through the log: a single one
// in a table would have the next exchanges and rounds read all of it.
type recordsAboveHorizon struct {
	above       uint64 // the lowest horizon so far
	batches     [][]replica.KeyRecord
	bytes, last int // of all batches, and of the last one
}

// tryAdd takes a copy of r, whose partition has the given horizon, if it belongs here and there is room.
func (u *recordsAboveHorizon) tryAdd(r *replica.KeyRecord, horizon uint64) bool {
	u.above = min(u.above, horizon)
	aboveHorizon := u.above > 0 && r.Dot.Stamp > u.above
	if !aboveHorizon || u.bytes+r.Size() > maxDivertedBytes {
		return false
	}
	if n := len(u.batches); n == 0 || u.last+r.Size() > replica.BatchBytes || len(u.batches[n-1]) == replica.BatchRecords {
		u.batches = append(u.batches, nil)
		u.last = 0
	}
	kept := *r
	batch := &u.batches[len(u.batches)-1]
	kept.Key, kept.Value = bytes.Clone(r.Key), bytes.Clone(r.Value)
	*batch = append(*batch, kept)
	u.bytes += r.Size()
	u.last += r.Size()
	return true
}

// maxDeletesPerPage bounds the records that one page deletes here.
const maxDeletesPerPage = 1 << 14

// hasLocalRecords reports whether this node may have a record with a token from lo to hi.
func (x *streamPass) hasLocalRecords(lo, hi uint64) bool {
	for range x.mover.store.Engine().Salvage(lo, hi) {
		return true
	}
	return false
}

// addDeletesForPurged adds to a page, which has the tokens from lo on, the deletes of what this node holds and
// the page lacks behind its horizon. An older copy of a directory that was half filled holds such
// records, and so may one that has lost the table with their deletes. If there are many, the page
// ends earlier.
func (x *streamPass) addDeletesForPurged(pg *page, lo uint64, horizon vclock.Dot) error {
	if horizon.IsZero() || !defences.HealDrop {
		return nil
	}
	var deletes []replica.KeyRecord
	end := pg.after.next - 1
	last := lo
	for rec, err := range x.mover.store.Engine().Salvage(lo, end) {
		if err != nil {
			return errs.FromEngine(err)
		}
		if len(deletes) >= maxDeletesPerPage && rec.Token != last {
			end = last
			pg.after.next = last + 1
			pg.after.done = false
			break
		}
		last = rec.Token
		if d, ok, err := replica.Forgotten(store.Record(rec), pg.find(rec), horizon); err != nil {
			return err
		} else if ok {
			deletes = append(deletes, replica.KeyRecord{Key: bytes.Clone(rec.Key), Record: d})
		}
	}
	return pg.merge(deletes, end)
}

// find gives the page's record of the key of rec, or none.
func (pg *page) find(rec lsm.Record) replica.Record {
	i, found := slices.BinarySearchFunc(pg.records, rec.Key, func(r replica.KeyRecord, key []byte) int { return store.CompareKeys(r.Key, key) })
	if !found {
		return replica.Record{}
	}
	return pg.records[i].Record
}
