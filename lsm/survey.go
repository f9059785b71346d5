package lsm

import (
	"cmp"
	"math"
	"slices"
	"time"

	"example.com/kvstore/lsm/internal/compaction"
)

// Table properties do not show how much of a table is garbage: which values were
// deleted or overwritten in newer runs, their sizes, or how many have expired. An idle
// tree therefore estimates it by sampling. Tokens are hashes, so a trial merge of any
// token range predicts the result for the whole slice. If enough would be reclaimed,
// the memtable is flushed and the slice is merged.

const (
	// surveyEvery is the interval between surveys. The odd nanoseconds avoid ties with
	// other timers, whose order a simulation could not reproduce.
	surveyEvery = 10*time.Second + 37*time.Nanosecond
	// A sample has so many bytes of tables, or so many records if that is more, within
	// limits.
	sampleBytes, sampleRecords, maxSampleBytes = 1 << 20, 32, 4 << 20
	// samples is how many are taken of a slice that stays as it is: one may have missed the
	// few large values.
	samples = 16
	// leastWaste is what is worth a merge at all.
	leastWaste = 64 << 10
	// recordWeight is what a record takes beyond its key and value, about.
	recordWeight = 24
)

// A waste is the part of the bytes of a slice that a merge of its runs would not write again.
type waste struct {
	runs  []*run // as they were
	share float64
}

// surveys are those of a tree. All fields are owned by surveyLoop.
type surveys struct {
	n int // so far
	// slices and batches identify the state that the last surveys saw. While it is
	// unchanged they need no repeating, until enough data has expired and a horizon has
	// moved.
	slices  [][]*run
	batches uint64
	moves   uint64
	alike   int
	until   int64 // in milliseconds
}

// A pending is a number of bytes that may be dropped from a time on, in milliseconds.
type pending struct {
	from  int64
	bytes float64
}

// enough gives the time from which so many bytes are pending that it is worth a survey.
func enough(all []pending) int64 {
	slices.SortFunc(all, func(a, b pending) int { return cmp.Compare(a.from, b.from) })
	bytes := 0.0
	for _, p := range all {
		if bytes += p.bytes; bytes >= leastWaste {
			return p.from
		}
	}
	return math.MaxInt64
}

// surveyLoop surveys the tree while it is at rest, or its volume nearly full, and gives back the
// segments of the log that wait to be used again.
func (t *Tree) surveyLoop() {
	defer t.workers.Done()
	timer := time.NewTimer(surveyEvery)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-t.space.shrunk:
		case <-t.failed:
			return
		case <-t.stopping:
			return
		}
		for (t.rest.now.Load() || t.space.tight.Load()) && t.surveyOnce() {
		}
		if t.rest.now.Load() || t.space.tight.Load() {
			if err := t.log.Shed(); err != nil {
				t.o.Logger.Warn("lsm: segments of the log stay for now", "error", err)
			}
		}
		timer.Reset(surveyEvery)
	}
}

// surveyOnce finds the slices that are worth a merge, and has them merged. It reports whether
// memtables were flushed for it: then there is more to be found.
func (t *Tree) surveyOnce() (again bool) {
	v := t.acquire(0)
	if v == nil {
		return false
	}
	w, batches := &t.surveys, t.stats.batches.Load()
	moves := t.horizonMoves.Load()
	if batches != w.batches || moves != w.moves && t.o.Now().UnixMilli() > w.until ||
		!slices.EqualFunc(v.slices, w.slices, func(a, b []*run) bool { return slices.Equal(a, b) }) {
		w.slices, w.batches, w.moves, w.alike = v.slices, batches, moves, 0
	}
	if w.alike == samples {
		t.release(v, 0)
		return false
	}
	w.n, w.alike = w.n+1, w.alike+1
	found, err := t.survey(v)
	t.release(v, 0)
	if err != nil {
		return false // the next reader or compaction meets it too, and says so
	}
	w.until = enough(found.pending)
	t.mu.Lock()
	t.mu.waste = found.slices
	t.mu.Unlock()
	kick(t.compactKick)
	switch {
	case found.strayed: // the log may still hold what a merge would drop
		return t.flushStrays() == nil
	case found.above >= max(leastWaste, t.worth()*found.read):
		return t.Flush() == nil
	}
	return false
}

// worth is the share of a slice that must be in vain for a merge.
func (t *Tree) worth() float64 {
	if t.space.tight.Load() {
		return compaction.RestShare
	}
	return compaction.PurgeShare
}

// findings are what a survey found, in bytes.
type findings struct {
	slices  []waste // those worth a merge; the others are zero
	strayed bool    // one of them may have strays
	read    float64 // by merges of everything
	above   float64 // what these would drop if the memtables were tables
	pending []pending
}

func (t *Tree) survey(v *version) (f findings, err error) {
	f.slices = make([]waste, len(v.slices))
	for s, runs := range v.slices {
		all, tables, err := t.sample(v, s)
		if err != nil {
			return f, err
		}
		f.read += all.read
		f.above += all.vain() - tables.vain()
		f.pending = append(f.pending, all.pending...)
		if tables.vain() >= max(leastWaste, t.worth()*tables.read) {
			f.slices[s] = waste{runs, tables.vain() / tables.read}
			f.strayed = f.strayed || slices.ContainsFunc(runs, (*run).strayed)
		}
	}
	return f, nil
}

// A measure is what a merge of a sample reads and writes, as bytes of the whole slice.
type measure struct {
	read, written float64
	pending       []pending // of what it writes
}

func (m *measure) vain() float64 { return m.read - m.written }

// sample measures a part of a slice: with the memtables, and the tables alone.
func (t *Tree) sample(v *version, s int) (all, tables measure, err error) {
	var bytes, records uint64
	for _, r := range v.slices[s] {
		bytes += r.bytes
		for _, f := range r.files {
			records += f.Count
		}
	}
	most := min(max(sampleBytes, sampleRecords*bytes/max(records, 1)), maxSampleBytes)
	lo, hi, scale := t.sampleRange(s, float64(most)/float64(max(bytes, 1)))
	runs := func() (cursors []cursor) {
		for _, r := range v.slices[s] {
			cursors = append(cursors, &runCursor{v: v, files: r.between(lo, hi), lo: lo, hi: hi})
		}
		return cursors
	}
	tables = measure{read: float64(bytes), written: float64(bytes)}
	if !v.tidy(v.slices[s]) {
		tables, err = t.measure(runs(), scale, func(r *Record) bool { return t.purgeable(r, v.slices[s]) })
		if err != nil {
			return all, tables, err
		}
	}
	var views []cursor
	for _, m := range v.mems {
		if view := m.View(lo, hi); view.Len() > 0 {
			views = append(views, &viewCursor{view: view})
		} else {
			view.Close()
		}
	}
	if len(views) == 0 {
		return tables, tables, nil
	}
	all, err = t.measure(append(views, runs()...), scale, t.dead)
	return all, tables, err
}

// tidy reports whether there is nothing in the runs of a slice that a merge would drop.
func (v *version) tidy(runs []*run) bool {
	return len(runs) == 0 || len(runs) == 1 && !slices.ContainsFunc(runs[0].files, func(f *tableFile) bool {
		return f.Tombstones+f.Expiring > 0 || len(v.dropped[f.ID]) > 0
	})
}

// sampleRange gives a part of a slice's tokens, another one each time, and how many times the
// slice is as large.
func (t *Tree) sampleRange(s int, part float64) (lo, hi uint64, scale float64) {
	width := math.Exp2(float64(t.sliceShift))
	lo = uint64(s) << t.sliceShift
	end := lo | (1<<t.sliceShift - 1)
	if part >= 1 {
		return lo, end, 1
	}
	const golden = 0.6180339887498949
	_, place := math.Modf(float64(t.surveys.n) * golden)
	lo += uint64(place * (1 - part) * width)
	return lo, min(lo+uint64(part*width), end), 1 / part
}

// measure merges the records of some cursors, and counts what is left of them.
func (t *Tree) measure(cursors []cursor, scale float64, purgeable func(*Record) bool) (m measure, err error) {
	read := 0
	for i, c := range cursors {
		cursors[i] = &countedCursor{c, &read}
	}
	merged, written := t.newMerger(cursors), 0
	for n := 1; merged.Next() && !t.stopped.Load(); n++ {
		r := merged.Record()
		if purgeable(r) {
			continue
		}
		bytes := recordWeight + len(r.Key) + len(r.Value)
		written += bytes
		if r.Kind != Value || r.Deadline != 0 {
			m.pending = append(m.pending, pending{r.Deadline, scale * float64(bytes)})
		}
	}
	err = merged.Err()
	if closed := merged.Close(); err == nil {
		err = closed
	}
	m.read, m.written = scale*float64(read), scale*float64(written)
	return m, err
}

// A countedCursor adds up the bytes of the records that it gives.
type countedCursor struct {
	cursor
	bytes *int
}

func (c *countedCursor) Next() bool {
	if !c.cursor.Next() {
		return false
	}
	r := c.cursor.Record()
	*c.bytes += recordWeight + len(r.Key) + len(r.Value)
	return true
}
