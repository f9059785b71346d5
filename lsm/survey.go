package lsm

import (
	"cmp"
	"math"
	"slices"
	"time"

	work "example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/vclock"
)

// Table properties do not show how much of a table is garbage: which values were
// deleted or overwritten in newer runs, their sizes, or how many have expired. The
// tree therefore estimates it by sampling. A trial merge of a few token ranges (see
// sample.go) predicts the result for the whole slice. If enough would be reclaimed,
// the slice is merged; at rest the memtable is flushed first.

const (
	// samplingInterval is the interval between surveys. The odd nanoseconds avoid ties with
	// other timers, whose order a simulation could not reproduce.
	samplingInterval = 10*time.Second + 37*time.Nanosecond
	// maxSamplesPerState is how many are taken of a slice that stays as it is: one may have missed the
	// few large values. Under load one is taken, and none for writes that are only in memtables: the
	// tables soon change, and much garbage is tolerated.
	maxSamplesPerState = 16
	// minGarbageBytes is what is worth a merge at all.
	minGarbageBytes = 64 << 10
	// expirySteps is in how many steps, at most, the horizon is asked to follow the expiry of
	// a whole tree.
	expirySteps = 32
)

// A sliceGarbage is the part of the bytes of a slice that a merge of its runs would not write again.
type sliceGarbage struct {
	largest *run // of its runs then; the finding holds until that is merged
	share   float64
}

// samplerState are those of a tree. All fields are owned by samplingLoop.
type samplerState struct {
	n int // so far
	// slices and batches identify the state that the last surveys saw. While it is
	// unchanged they need no repeating, until enough data has expired and a horizon has
	// moved, or enough values may be stripped.
	slices         [][]*run
	batches        uint64
	moves          uint64
	samplesOfState int
	resampleAfter  int64 // in milliseconds
	// stripFrom is when enough of the values that are whole will have expired.
	stripFrom int64
	// expiries are the steps that all surveys of this state have found.
	expiries []int64
	// pacer paces the sample that is being read, across all of its token ranges.
	pacer *work.Pacer
}

// A expiringBytes is a number of bytes that may be dropped from a time on, in milliseconds.
type expiringBytes struct {
	from  int64
	bytes float64
}

// deadFrom gives the time from which nothing is alive in a record, if that ever comes.
func deadFrom(r *Record) (ms int64, ok bool) {
	if r.Kind != Causal {
		return vclock.Expiry(r.Deadline), r.Kind == Tombstone || r.Deadline != 0
	}
	s, err := vclock.DecodeSet(r.Value)
	for i := range s.Siblings {
		if b := &s.Siblings[i]; !b.Tombstone {
			if b.Deadline == 0 {
				return 0, false
			}
			ms = max(ms, vclock.Expiry(b.Deadline))
		}
	}
	return ms, err == nil
}

// expiryStepTimes sorts all by time, and gives the times at which each further step of bytes is pending.
func expiryStepTimes(all []expiringBytes, step float64) (times []int64) {
	slices.SortFunc(all, func(a, b expiringBytes) int { return cmp.Compare(a.from, b.from) })
	bytes := 0.0
	for _, p := range all {
		bytes += p.bytes
		if bytes >= step {
			times = append(times, p.from)
			bytes = 0
		}
	}
	return times
}

// Expired gives a past time, in Unix milliseconds, that Options.Horizon should be beyond, so
// that the space of expired values comes back; 0 if there is none. It advances only when a good
// deal more has expired. It is for a caller that does not raise the horizon while nobody writes.
func (t *Tree) Expired() (ms int64) {
	v := t.acquireVersion(0)
	if v == nil {
		return 0
	}
	defer t.releaseVersion(v, 0)
	now := t.o.Now().UnixMilli()
	for f := range v.tables() {
		if last := vclock.Expiry(f.MaxDeadline); f.Expiring > 0 && last < now {
			ms = max(ms, last)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, at := range t.mu.expiries {
		if at < now {
			ms = max(ms, at)
		}
	}
	return ms
}

// isIdleOrLowOnSpace reports whether the tree is at rest, or its volume nearly full. Then it spends more to
// get space back.
func (t *Tree) isIdleOrLowOnSpace() bool {
	return t.activity.idle.Load() || t.space.refusingPuts.Load()
}

// samplingLoop surveys the tree. While that is calm it also gives back the space that was kept for
// busy writers.
func (t *Tree) samplingLoop() {
	defer t.workers.Done()
	timer := time.NewTimer(samplingInterval)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-t.space.samplingSignal:
		case <-t.failed:
			return
		case <-t.stopping:
			return
		}
		for t.sampleAndSchedule() && t.isIdleOrLowOnSpace() {
		}
		if t.activity.idle.Load() {
			if err := t.shrinkLogAndReserve(); err != nil {
				t.o.Logger.Warn("lsm: the log keeps its size for now", "error", err)
			}
		}
		if t.isIdleOrLowOnSpace() {
			t.log.RemoveIdleSegments()
		}
		if t.space.usingCompactionSpace.Load() {
			_ = t.shrinkReserve() // A reserve that stays too large does its job all the same.
		}
		t.removeLeftovers()
		t.scheduleGroupCompactions()
		timer.Reset(samplingInterval)
	}
}

// sampleAndSchedule finds the slices that are worth a merge, and has them merged. It reports whether
// memtables were flushed for it: then there is more to be found.
func (t *Tree) sampleAndSchedule() (again bool) {
	v := t.acquireVersion(0)
	if v == nil {
		return false
	}
	w, batches := &t.sampler, t.stats.batches.Load()
	moves := t.horizonMoves.Load()
	thorough := t.isIdleOrLowOnSpace()
	if (thorough && batches != w.batches) || (moves != w.moves && t.o.Now().UnixMilli() > w.resampleAfter) || t.expiredBefore() > w.stripFrom ||
		!slices.EqualFunc(v.slices, w.slices, func(a, b []*run) bool { return slices.Equal(a, b) }) {
		w.slices = v.slices
		w.batches = batches
		w.moves = moves
		w.samplesOfState = 0
	}
	if w.samplesOfState == maxSamplesPerState || (w.samplesOfState > 0 && !thorough) {
		t.releaseVersion(v, 0)
		return false
	}
	w.n = w.n + 1
	w.samplesOfState = w.samplesOfState + 1
	found, err := t.estimateGarbage(v, thorough)
	t.releaseVersion(v, 0)
	if err != nil {
		return false // the next reader or compaction meets it too, and says so
	}
	if w.samplesOfState == 1 {
		w.resampleAfter = math.MaxInt64
		w.stripFrom = math.MaxInt64
		w.expiries = nil
	}
	if times := expiryStepTimes(found.strippable, minGarbageBytes); times != nil {
		w.stripFrom = min(w.stripFrom, times[0])
	}
	if times := expiryStepTimes(found.expiring, minGarbageBytes); times != nil {
		w.resampleAfter = min(w.resampleAfter, times[0])
	}
	w.expiries = append(w.expiries, expiryStepTimes(found.expiring, max(minGarbageBytes, found.read/expirySteps))...)
	switch {
	case found.mayHaveStrays: // the log may still hold what a merge would drop
		again = t.flushAndReleaseLog() == nil
	case found.garbageAfterFlush >= minGarbageBytes && found.garbage >= t.garbageThreshold()*found.read:
		again = t.flushAll(&rotationRequest{lowPriority: true}) == nil
	}
	t.mu.Lock()
	t.mu.garbage = found.slices
	t.mu.expiries = w.expiries
	t.mu.Unlock()
	wake(t.compactSignal)
	return again
}

// garbageThreshold is the share of a slice that must be in vain for a merge while the tree is calm. While values
// are refused, it is the share that would end that if all slices had it. Once deletes take the room for
// merges, those cannot wait for so much.
func (t *Tree) garbageThreshold() float64 {
	if !t.space.refusingPuts.Load() {
		return compaction.PurgeShare
	}
	if t.space.usingCompactionSpace.Load() {
		return minGarbageShare
	}
	needed := float64(t.space.shortfall.Load()) / float64(max(t.version.Load().bytes, 1))
	return min(max(needed, minGarbageShare), compaction.IdleShare)
}

// garbageEstimate are what a survey found, in bytes.
type garbageEstimate struct {
	slices            []sliceGarbage // those worth a merge; the others are zero
	mayHaveStrays     bool           // one of them may have strays
	read              float64        // by merges of everything
	garbage           float64        // what these would drop if the memtables were tables
	garbageAfterFlush float64        // the part of that which they would not drop now
	expiring          []expiringBytes
	strippable        []expiringBytes // see measure
}

func (t *Tree) estimateGarbage(v *version, thorough bool) (f garbageEstimate, err error) {
	f.slices = make([]sliceGarbage, len(v.slices))
	balance := v.liveKeyDelta()
	added := 0.0
	var mems []memSample
	if thorough {
		mems = v.sampleMemtables()
	}
	for s, runs := range v.slices {
		minBytes := float64(minGarbageBytes)
		minShare := t.garbageThreshold()
		if !thorough {
			minBytes, minShare = t.toleratedGarbage(runs, len(v.slices))
		}
		all, tables, err := t.sampleSlice(v, s, mems, thorough)
		if err != nil {
			return f, err
		}
		added += all.added
		f.read += all.read
		f.garbage += all.garbageBytes()
		f.garbageAfterFlush += all.garbageBytes() - tables.garbageBytes()
		f.expiring = append(f.expiring, all.expiring...)
		f.strippable = append(f.strippable, all.strippable...)
		if tables.garbageBytes() >= max(minBytes, minShare*tables.read) {
			f.slices[s] = sliceGarbage{largestRun(runs), tables.garbageBytes() / tables.read}
			f.mayHaveStrays = f.mayHaveStrays || (thorough && slices.ContainsFunc(runs, (*run).mayHaveStrays))
		}
	}
	if thorough {
		v.correctKeyCount(balance, added)
	}
	return f, nil
}

func largestRun(runs []*run) *run {
	return slices.MaxFunc(runs, func(a, b *run) int { return cmp.Compare(a.bytes, b.bytes) })
}

// toleratedGarbage gives the garbage that one of n slices may hold under load, in bytes and as a share.
// It is what the picker allows for, so that overwrites are not merged more often.
func (t *Tree) toleratedGarbage(runs []*run, n int) (bytes, share float64) {
	var all, bottom uint64
	for _, r := range runs {
		all += r.bytes
		if r.level == compaction.Bottom {
			bottom += r.bytes
		}
	}
	return max(minGarbageBytes, float64(t.pickerSlack(t.spaceForCompaction()))/float64(n)), compaction.ToleratedGarbageShare(all, bottom)
}

// A sampleStats is what a merge of a sample reads and writes, as bytes of the whole slice.
type sampleStats struct {
	read, written float64
	expiring      []expiringBytes // of what it writes
	strippable    []expiringBytes // the part of that which stripping will free
	// records were read, not scaled. They are of so many users' keys that are alive.
	records, alive int
	stored         int     // of the records, those of users in tables
	added          float64 // the keys that memtables add to those of the tables, in the whole slice
}

func (m *sampleStats) garbageBytes() float64 { return m.read - m.written }

// add adds the measure of another token range to m.
func (m *sampleStats) add(other *sampleStats) {
	m.read += other.read
	m.written += other.written
	m.expiring = append(m.expiring, other.expiring...)
	m.strippable = append(m.strippable, other.strippable...)
	m.records += other.records
	m.alive += other.alive
	m.stored += other.stored
	m.added += other.added
}

// sampleSlice measures a part of a slice: with the memtables, and the tables alone. A tree that is
// not calm will soon flush by itself or come to rest, and its memtables are left out.
func (t *Tree) sampleSlice(v *version, s int, mems []memSample, thorough bool) (all, tables sampleStats, err error) {
	runs := v.slices[s]
	d := tokenDistribution{span: t.sliceSpan(s), runs: runs, mems: mems}
	t.sampler.pacer = t.newSamplingPacer(v)
	if s == len(v.slices)-1 && t.space.refusingPuts.Load() {
		// Delivered hints may be most of the garbage. Many system records can share one token, which a
		// sample cannot divide, so they are all read while space is short.
		all, tables, err = t.sampleSpan(v, s, base.Span{Lo: FirstSystemToken, Hi: math.MaxUint64}, 1, thorough)
		if err != nil {
			return all, tables, err
		}
		d.span.Hi = FirstSystemToken - 1
	}
	spans, scale := d.chooseSample(t.sampler.n, thorough)
	for _, span := range spans {
		spanAll, spanTables, err := t.sampleSpan(v, s, span, scale, thorough)
		if err != nil {
			return all, tables, err
		}
		all.add(&spanAll)
		tables.add(&spanTables)
	}
	if tables.records > 0 {
		alive := float64(tables.alive) / float64(tables.records)
		for _, r := range runs {
			r.liveKeysPerRecord.Store(&alive)
		}
	}
	if len(runs) == 1 && !v.isGarbageFree(runs) && tables.expiring == nil && tables.garbageBytes() == 0 {
		runs[0].cleanSamples++
	}
	return all, tables, nil
}

// sampleSpan measures one token range of a sample, which represents scale times as much data.
func (t *Tree) sampleSpan(v *version, s int, span base.Span, scale float64, thorough bool) (all, tables sampleStats, err error) {
	runs := v.slices[s]
	if v.isGarbageFree(runs) {
		bytes := scale * float64(v.bytesIn(runs, span))
		tables = sampleStats{read: bytes, written: bytes}
	} else {
		purgeable := func(r *Record) bool { return t.canPurge(r, runs, thorough) }
		tables, err = t.simulateCompaction(v, v.runCursors(s, span.Lo, span.Hi), scale, purgeable)
	}
	if err != nil || !thorough {
		return tables, tables, err
	}
	views := v.memCursors(span.Lo, span.Hi)
	if len(views) == 0 {
		return tables, tables, nil
	}
	all, err = t.simulateCompaction(v, append(views, v.runCursors(s, span.Lo, span.Hi)...), scale, t.isDeadBehindHorizon)
	below := float64(all.stored) // of a tidy run each is a key
	if tables.records > 0 {
		below = float64(tables.alive)
	}
	all.added = scale * (float64(all.alive) - below)
	return all, tables, err
}

// runCursors gives a cursor over some tokens for each run of a slice.
func (v *version) runCursors(s int, lo, hi uint64) (cursors []cursor) {
	for _, r := range v.slices[s] {
		cursors = append(cursors, &runCursor{v: v, files: r.tablesBetween(lo, hi), lo: lo, hi: hi})
	}
	return cursors
}

// memCursors gives a cursor for each memtable that has some of the tokens.
func (v *version) memCursors(lo, hi uint64) (cursors []cursor) {
	for _, m := range v.mems {
		if view := m.View(lo, hi); view.Len() > 0 {
			cursors = append(cursors, &viewCursor{view: view})
		} else {
			view.Close()
		}
	}
	return cursors
}

// isGarbageFree reports whether there is nothing in the runs of a slice that a merge would drop.
// The properties of a table do not count causal records that are dead, nor system keys, so where it
// may have any, only samples can tell.
func (v *version) isGarbageFree(runs []*run) bool {
	return len(runs) == 0 || (len(runs) == 1 && !slices.ContainsFunc(runs[0].files, func(f *tableFile) bool {
		return f.Tombstones+f.Expiring > 0 || len(v.dropped[f.ID]) > 0 || (!f.onlyPlainUserRecords && runs[0].cleanSamples < maxSamplesPerState)
	}))
}

// simulateCompaction merges the records of some cursors over v, and counts what is left of them.
func (t *Tree) simulateCompaction(v *version, cursors []cursor, scale float64, purgeable func(*Record) bool) (m sampleStats, err error) {
	read := 0
	for i, c := range cursors {
		_, ofTables := c.(*runCursor)
		cursors[i] = &countingCursor{c, ofTables, &read, &m}
	}
	merged := t.newMerger(cursors)
	written := 0
	now := t.o.Now().UnixMilli()
	expiredBefore := t.expiredBefore()
	for n := 1; merged.Next() && !t.stopped.Load(); n++ {
		r := merged.Record()
		if n%yieldRecords == 0 || len(r.Value) > stepBytes/yieldRecords {
			t.sampler.pacer.MaybePause()
		}
		if purgeable(r) {
			continue
		}
		t.stripExpiredValue(r, expiredBefore)
		if n := t.strippableBytes(r); n > 0 {
			m.strippable = append(m.strippable, expiringBytes{r.Deadline, scale * float64(n)})
		}
		bytes := approxRecordSize(r)
		written += bytes
		from, ends := deadFrom(r)
		if ends {
			m.expiring = append(m.expiring, expiringBytes{from, scale * float64(bytes)})
		}
		if (!ends || from > now) && r.Token < FirstSystemToken {
			m.alive++
		}
	}
	err = merged.Err()
	if closed := merged.Close(); err == nil {
		err = closed
	}
	m.read = scale * float64(read)
	m.written = scale * float64(written)
	return m, err
}

// A countingCursor adds up the records that it gives, and their bytes.
type countingCursor struct {
	cursor
	ofTables bool
	bytes    *int
	sum      *sampleStats
}

func (c *countingCursor) Next() bool {
	if !c.cursor.Next() {
		return false
	}
	r := c.cursor.Record()
	c.sum.records++
	if c.ofTables && r.Token < FirstSystemToken {
		c.sum.stored++
	}
	*c.bytes += approxRecordSize(r)
	return true
}
