package lsm

import (
	"errors"
	"math"

	"example.com/kvstore/lsm/internal/manifest"
)

// A trim is a compaction of one table, which leaves out its dropped ranges. The result
// takes the table's place in its run. So space comes back even where a merge of the
// slice would not fit.

// trimShare is the part of a table's tokens that must be dropped for an idle tree to trim
// it. It is low since a node of a large cluster has records in few of the tokens.
const trimShare = 0.01

// pickTrim gives the trim that frees most and fits, or nil if none is due.
func (t *Tree) pickTrim(v *version, room int64) (j *job) {
	tight := t.space.tight.Load()
	if len(v.dropped) == 0 || !tight && !t.rest.now.Load() {
		return nil
	}
	room += t.space.held.Load()
	most := 0.0
	for s, runs := range v.slices {
		for _, r := range runs {
			for _, f := range r.files {
				share := v.droppedShare(f)
				due := share >= trimShare
				if tight {
					due = !f.Cold // the result would come to this volume
				}
				if gain := share * float64(f.Bytes); due && gain > most && int64(f.Bytes)-int64(gain) <= room {
					most, j = gain, &job{slice: s, runs: []*run{r}, level: r.level, frees: true, table: f}
				}
			}
		}
	}
	return j
}

// trim replaces the table of a job by what is left of it. It purges nothing, so the
// record cache stays valid.
func (t *Tree) trim(j *job) error {
	f, began := j.table, t.elapsed()
	t.stats.readBytes.Add(f.Bytes)
	m := t.newMerger([]cursor{&runCursor{v: j.v, files: []*tableFile{f}, hi: math.MaxUint64}})
	out := output{t: t, level: j.level, cold: j.cold, bytes: j.runs[0].bytes, slice: j.slice, run: f.Run}
	p := t.newPacer(f.Bytes)
	err := t.mergeInto(&out, m, j, true, nil, p)
	p.done()
	if err = errors.Join(err, m.Close()); err != nil {
		return out.abandon(err)
	}
	result, err := out.finish()
	if err != nil {
		return out.abandon(err)
	}
	i := CompactionInfo{Slice: j.slice, Runs: 1, Level: int(j.level), ReadBytes: f.Bytes, Tables: len(result)}
	for _, g := range result {
		g.strays = f.strays
		i.WrittenBytes += g.Bytes
	}
	if err := t.swapTable(j.runs[0], f, result); err != nil {
		return out.abandon(err)
	}
	t.stats.compactedBytes.Add(i.WrittenBytes)
	t.stats.compactions.Add(1)
	i.Took = t.elapsed() - began
	tell(t.o.Logger, t.o.Events.Compacted, i)
	kick(t.flushKick)
	return nil
}

// swapTable is swap for one table of a run.
func (t *Tree) swapTable(r *run, f *tableFile, result []*tableFile) error {
	t.edits <- struct{}{}
	defer func() { <-t.edits }()
	if !t.current(r) {
		return errStale
	}
	e := manifest.Edit{Remove: []uint64{f.ID}}
	for _, g := range result {
		e.Add = append(e.Add, g.Table)
	}
	return t.editHeld(e, func(v *version) {
		f.obsolete.Store(true)
		v.exchange(r, f, result...)
	})
}
