package lsm

import (
	"cmp"
	"math"
	"slices"
	"time"

	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/vclock"
)

// Table properties do not show how much of a table is garbage: which values were
// deleted or overwritten in newer runs, their sizes, or how many have expired. The
// tree therefore estimates it by sampling. Tokens are hashes, so a trial merge of any
// token range predicts the result for the whole slice. If enough would be reclaimed,
// the slice is merged; at rest the memtable is flushed first.

const (
	// surveyEvery is the interval between surveys. The odd nanoseconds avoid ties with
	// other timers, whose order a simulation could not reproduce.
	surveyEvery = 10*time.Second + 37*time.Nanosecond
	// A sample has so many bytes of tables, or so many records if that is more, within
	// limits.
	sampleBytes, sampleRecords, maxSampleBytes = 1 << 20, 32, 4 << 20
	// busySampleBytes replaces sampleBytes under load, where a rough estimate decides as well.
	busySampleBytes = sampleBytes / 4
	// samples is how many are taken of a slice that stays as it is: one may have missed the
	// few large values. Under load one is taken, and none for writes that are only in memtables: the
	// tables soon change, and much garbage is tolerated.
	samples = 16
	// leastWaste is what is worth a merge at all.
	leastWaste = 64 << 10
	// expirySteps is in how many steps, at most, the horizon is asked to follow the expiry of
	// a whole tree.
	expirySteps = 32
	// recordWeight is what a record takes beyond its key and value, about.
	recordWeight = 24
)

// A waste is the part of the bytes of a slice that a merge of its runs would not write again.
type waste struct {
	largest *run // of its runs then; the finding holds until that is merged
	share   float64
}

// surveys are those of a tree. All fields are owned by surveyLoop.
type surveys struct {
	n int // so far
	// slices and batches identify the state that the last surveys saw. While it is
	// unchanged they need no repeating, until enough data has expired and a horizon has
	// moved, or enough values may be stripped.
	slices  [][]*run
	batches uint64
	moves   uint64
	alike   int
	until   int64 // in milliseconds
	// stripFrom is when enough of the values that are whole will have expired.
	stripFrom int64
	// expiries are the steps that all surveys of this state have found.
	expiries []int64
	clutter  []clutter // by slice
}

// A pending is a number of bytes that may be dropped from a time on, in milliseconds.
type pending struct {
	from  int64
	bytes float64
}

// endOf gives the time from which nothing is alive in a record, if that ever comes.
func endOf(r *Record) (ms int64, ok bool) {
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

// steps sorts all by time, and gives the times at which each further step of bytes is pending.
func steps(all []pending, step float64) (times []int64) {
	slices.SortFunc(all, func(a, b pending) int { return cmp.Compare(a.from, b.from) })
	bytes := 0.0
	for _, p := range all {
		if bytes += p.bytes; bytes >= step {
			times, bytes = append(times, p.from), 0
		}
	}
	return times
}

// Expired gives a past time, in Unix milliseconds, that Options.Horizon should be beyond, so
// that the space of expired values comes back; 0 if there is none. It advances only when a good
// deal more has expired. It is for a caller that does not raise the horizon while nobody writes.
func (t *Tree) Expired() (ms int64) {
	v := t.acquire(0)
	if v == nil {
		return 0
	}
	defer t.release(v, 0)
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

// calm reports whether the tree is at rest, or its volume nearly full. Then it spends more to
// get space back.
func (t *Tree) calm() bool { return t.rest.now.Load() || t.space.tight.Load() }

// surveyLoop surveys the tree. While that is calm it also gives back the space that was kept for
// busy writers.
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
		for t.surveyOnce() && t.calm() {
		}
		if t.rest.now.Load() {
			if err := t.shrink(); err != nil {
				t.o.Logger.Warn("lsm: the log keeps its size for now", "error", err)
			}
		}
		if t.calm() {
			t.log.Shed()
		}
		if t.space.outrun.Load() {
			_ = t.shrinkReserve() // A reserve that stays too large does its job all the same.
		}
		t.removeLeftovers()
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
	moves, cluttered, calm := t.horizonMoves.Load(), t.weighClutter(v), t.calm()
	if cluttered || calm && batches != w.batches || moves != w.moves && t.o.Now().UnixMilli() > w.until || t.expiredBefore() > w.stripFrom ||
		!slices.EqualFunc(v.slices, w.slices, func(a, b []*run) bool { return slices.Equal(a, b) }) {
		w.slices, w.batches, w.moves, w.alike = v.slices, batches, moves, 0
	}
	if w.alike == samples || w.alike > 0 && !calm {
		t.release(v, 0)
		return false
	}
	w.n, w.alike = w.n+1, w.alike+1
	found, err := t.survey(v, calm)
	t.markCluttered(v, found.slices)
	t.release(v, 0)
	if err != nil {
		return false // the next reader or compaction meets it too, and says so
	}
	if w.alike == 1 {
		w.until, w.stripFrom, w.expiries = math.MaxInt64, math.MaxInt64, nil
	}
	if times := steps(found.whole, leastWaste); times != nil {
		w.stripFrom = min(w.stripFrom, times[0])
	}
	if times := steps(found.pending, leastWaste); times != nil {
		w.until = min(w.until, times[0])
	}
	w.expiries = append(w.expiries, steps(found.pending, max(leastWaste, found.read/expirySteps))...)
	switch {
	case found.strayed || cluttered: // the log may still hold what a merge would drop
		again = t.flushStrays() == nil
	case found.above >= leastWaste && found.vain >= t.worth()*found.read:
		again = t.flushAll(&rotation{patient: true}) == nil
	}
	t.mu.Lock()
	t.mu.waste, t.mu.expiries = found.slices, w.expiries
	t.mu.Unlock()
	kick(t.compactKick)
	return again
}

// worth is the share of a slice that must be in vain for a merge while the tree is calm. While values
// are refused, it is the share that would end that if all slices had it. Once deletes take the room for
// merges, those cannot wait for so much.
func (t *Tree) worth() float64 {
	if !t.space.tight.Load() {
		return compaction.PurgeShare
	}
	if t.space.outrun.Load() {
		return leastShare
	}
	needed := float64(t.space.short.Load()) / float64(max(t.version.Load().bytes, 1))
	return min(max(needed, leastShare), compaction.RestShare)
}

// findings are what a survey found, in bytes.
type findings struct {
	slices  []waste // those worth a merge; the others are zero
	strayed bool    // one of them may have strays
	read    float64 // by merges of everything
	vain    float64 // what these would drop if the memtables were tables
	above   float64 // the part of that which they would not drop now
	pending []pending
	whole   []pending // see measure
}

func (t *Tree) survey(v *version, calm bool) (f findings, err error) {
	f.slices = make([]waste, len(v.slices))
	balance, added := v.balance(), 0.0
	for s, runs := range v.slices {
		least, worth := float64(leastWaste), t.worth()
		if !calm {
			least, worth = t.tolerated(runs, len(v.slices))
		}
		all, tables, err := t.sample(v, s, calm)
		if err != nil {
			return f, err
		}
		added += all.added
		f.read += all.read
		f.vain += all.vain()
		f.above += all.vain() - tables.vain()
		f.pending, f.whole = append(f.pending, all.pending...), append(f.whole, all.whole...)
		if tables.vain() >= max(least, worth*tables.read) {
			f.slices[s] = waste{largestOf(runs), tables.vain() / tables.read}
			f.strayed = f.strayed || calm && slices.ContainsFunc(runs, (*run).strayed)
		}
	}
	if calm {
		v.recount(balance, added)
	}
	return f, nil
}

func largestOf(runs []*run) *run {
	return slices.MaxFunc(runs, func(a, b *run) int { return cmp.Compare(a.bytes, b.bytes) })
}

// tolerated gives the garbage that one of n slices may hold under load, in bytes and as a share.
// It is what the picker allows for, so that overwrites are not merged more often.
func (t *Tree) tolerated(runs []*run, n int) (bytes, share float64) {
	var all, bottom uint64
	for _, r := range runs {
		if all += r.bytes; r.level == compaction.Bottom {
			bottom += r.bytes
		}
	}
	return max(leastWaste, float64(t.slack(t.mergeHeadroom()))/float64(n)), compaction.Tolerated(all, bottom)
}

// A measure is what a merge of a sample reads and writes, as bytes of the whole slice.
type measure struct {
	read, written float64
	pending       []pending // of what it writes
	whole         []pending // the part of that which stripping will free
	// records were read, not scaled. They are of so many users' keys that are alive.
	records, alive int
	stored         int     // of the records, those of users in tables
	added          float64 // the keys that memtables add to those of the tables, in the whole slice
}

func (m *measure) vain() float64 { return m.read - m.written }

// sample measures a part of a slice: with the memtables, and the tables alone. A tree that is
// not calm will soon flush by itself or come to rest, and its memtables are left out.
func (t *Tree) sample(v *version, s int, calm bool) (all, tables measure, err error) {
	var bytes, records uint64
	for _, r := range v.slices[s] {
		bytes += r.bytes
		for _, f := range r.files {
			records += f.Count
		}
	}
	least := uint64(busySampleBytes)
	if calm {
		least = sampleBytes
	}
	most := min(max(least, sampleRecords*bytes/max(records, 1)), maxSampleBytes)
	lo, hi, scale := t.sampleRange(s, float64(most)/float64(max(bytes, 1)))
	all, tables, err = t.sampleTokens(v, s, lo, hi, scale, calm)
	missedSystem := s == len(v.slices)-1 && hi < FirstSystemToken
	if err == nil && missedSystem && t.space.tight.Load() {
		err = t.addSystem(v, &all, &tables)
	}
	return all, tables, err
}

// sampleTokens is sample for the tokens from lo to hi, of which the slice has scale times as many.
func (t *Tree) sampleTokens(v *version, s int, lo, hi uint64, scale float64, calm bool) (all, tables measure, err error) {
	var bytes uint64
	for _, r := range v.slices[s] {
		bytes += r.bytes
	}
	tables = measure{read: float64(bytes), written: float64(bytes)}
	if !v.tidy(v.slices[s]) {
		tables, err = t.measure(v, v.runCursors(s, lo, hi), scale, func(r *Record) bool { return t.purgeable(r, v.slices[s], calm) })
		if err != nil {
			return all, tables, err
		}
		if tables.records > 0 {
			alive := float64(tables.alive) / float64(tables.records)
			for _, r := range v.slices[s] {
				r.alive.Store(&alive)
			}
		}
		if only := v.slices[s][0]; len(v.slices[s]) == 1 && tables.pending == nil && tables.vain() == 0 {
			only.cleanSamples++
		}
	}
	if !calm {
		return tables, tables, nil
	}
	views := v.memCursors(lo, hi)
	if len(views) == 0 {
		return tables, tables, nil
	}
	all, err = t.measure(v, append(views, v.runCursors(s, lo, hi)...), scale, t.dead)
	below := float64(all.stored) // of a tidy run each is a key
	if tables.records > 0 {
		below = float64(tables.alive)
	}
	all.added = scale * (float64(all.alive) - below)
	return all, tables, err
}

// addSystem adds the records of system tokens to the measures of the last slice. These tokens are no hashes, so a
// sample misses them, although delivered hints may be most of the garbage.
func (t *Tree) addSystem(v *version, all, tables *measure) error {
	s, lo, hi := len(v.slices)-1, uint64(FirstSystemToken), uint64(math.MaxUint64)
	stored, err := t.measure(v, v.runCursors(s, lo, hi), 1, func(r *Record) bool { return t.purgeable(r, v.slices[s], true) })
	if err != nil {
		return err
	}
	joined, err := t.measure(v, append(v.memCursors(lo, hi), v.runCursors(s, lo, hi)...), 1, t.dead)
	tables.read, tables.written = tables.read+stored.read, tables.written+stored.written
	all.read, all.written = all.read+joined.read, all.written+joined.written
	return err
}

// runCursors gives a cursor over some tokens for each run of a slice.
func (v *version) runCursors(s int, lo, hi uint64) (cursors []cursor) {
	for _, r := range v.slices[s] {
		cursors = append(cursors, &runCursor{v: v, files: r.between(lo, hi), lo: lo, hi: hi})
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

// tidy reports whether there is nothing in the runs of a slice that a merge would drop.
// The properties of a table do not count causal records that are dead, nor system keys, so where it
// may have any, only samples can tell.
func (v *version) tidy(runs []*run) bool {
	return len(runs) == 0 || len(runs) == 1 && !slices.ContainsFunc(runs[0].files, func(f *tableFile) bool {
		return f.Tombstones+f.Expiring > 0 || len(v.dropped[f.ID]) > 0 || !f.plain && runs[0].cleanSamples < samples
	})
}

// sampleRange gives a part of a slice's tokens, another one each time, and how many times the
// slice is as large.
func (t *Tree) sampleRange(s int, part float64) (lo, hi uint64, scale float64) {
	width := math.Exp2(float64(t.sliceShift))
	whole := t.sliceSpan(s)
	lo, end := whole.Lo, whole.Hi
	if part >= 1 {
		return lo, end, 1
	}
	const golden = 0.6180339887498949
	_, place := math.Modf(float64(t.surveys.n) * golden)
	lo += uint64(place * (1 - part) * width)
	return lo, min(lo+uint64(part*width), end), 1 / part
}

// measure merges the records of some cursors over v, and counts what is left of them.
func (t *Tree) measure(v *version, cursors []cursor, scale float64, purgeable func(*Record) bool) (m measure, err error) {
	read := 0
	for i, c := range cursors {
		_, ofTables := c.(*runCursor)
		cursors[i] = &countedCursor{c, ofTables, &read, &m}
	}
	merged, written, now := t.newMerger(cursors), 0, t.o.Now().UnixMilli()
	breather, expiredBefore := t.surveyBreather(v), t.expiredBefore()
	for n := 1; merged.Next() && !t.stopped.Load(); n++ {
		r := merged.Record()
		if n%yieldRecords == 0 || len(r.Value) > stepBytes/yieldRecords {
			breather.Breathe()
		}
		if purgeable(r) {
			continue
		}
		t.strip(r, expiredBefore)
		if n := t.strippable(r); n > 0 {
			m.whole = append(m.whole, pending{r.Deadline, scale * float64(n)})
		}
		bytes := recordWeight + len(r.Key) + len(r.Value)
		written += bytes
		from, ends := endOf(r)
		if ends {
			m.pending = append(m.pending, pending{from, scale * float64(bytes)})
		}
		if (!ends || from > now) && r.Token < FirstSystemToken {
			m.alive++
		}
	}
	err = merged.Err()
	if closed := merged.Close(); err == nil {
		err = closed
	}
	m.read, m.written = scale*float64(read), scale*float64(written)
	return m, err
}

// A countedCursor adds up the records that it gives, and their bytes.
type countedCursor struct {
	cursor
	ofTables bool
	bytes    *int
	sum      *measure
}

func (c *countedCursor) Next() bool {
	if !c.cursor.Next() {
		return false
	}
	r := c.cursor.Record()
	c.sum.records++
	if c.ofTables && r.Token < FirstSystemToken {
		c.sum.stored++
	}
	*c.bytes += recordWeight + len(r.Key) + len(r.Value)
	return true
}

// The deleted keys of a group lie side by side, so each listing of it passes over all of them. A survey
// does not see that: they may be few bytes of their slice, and its samples miss so narrow a range.
// The scans themselves therefore count this clutter. When it has cost about as much as to remove it,
// the memtables are flushed, and if it goes on the slice is merged.

const (
	// leastClutter is how many bytes of dead records a scan must pass over for them to count.
	leastClutter = 16 << 10
	// clutterWeight is how many bytes are rewritten in the background to spare scans one.
	clutterWeight = 8
)

// clutter is that of one slice. surveyLoop owns it.
type clutter struct {
	bytes   int64 // that scans have passed over since the last remedy
	flushed bool  // that remedy was a flush
	largest *run  // of the slice when it was to be merged; that holds until the run is gone
}

// isNarrow reports whether a range is that of a group, or a part of one.
func isNarrow(lo, hi uint64) bool { return lo < hi && lo>>32 == hi>>32 && lo < FirstSystemToken }

// noteClutter takes in the bytes of dead records that a scan has passed over near a token.
func (t *Tree) noteClutter(token uint64, bytes int64) {
	if bytes < leastClutter {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.clutter == nil {
		t.mu.clutter = map[int]int64{}
	}
	t.mu.clutter[t.slice(token)] += bytes
}

// weighClutter decides which slices are to be merged for their clutter, and reports whether the memtables
// are to be flushed for it.
func (t *Tree) weighClutter(v *version) (flush bool) {
	t.mu.Lock()
	passed := t.mu.clutter
	t.mu.clutter = nil
	t.mu.Unlock()
	if t.surveys.clutter == nil {
		t.surveys.clutter = make([]clutter, len(v.slices))
	}
	for s, bytes := range passed {
		c, cost := &t.surveys.clutter[s], int64(0)
		c.bytes += bytes
		for _, m := range v.mems {
			cost += m.raw.Load()
		}
		merge := c.flushed && len(v.slices[s]) > 0
		if merge {
			for _, r := range v.slices[s] {
				cost += int64(r.bytes)
			}
		}
		if clutterWeight*c.bytes < cost {
			continue
		}
		*c, flush = clutter{flushed: !merge}, true
		if merge {
			c.largest = largestOf(v.slices[s])
		}
	}
	return flush
}

// markCluttered adds the slices that are to be merged for their clutter to those that a survey has found.
func (t *Tree) markCluttered(v *version, found []waste) {
	for s := range t.surveys.clutter {
		if c := &t.surveys.clutter[s]; !slices.Contains(v.slices[s], c.largest) {
			c.largest = nil
		} else if found[s].largest == nil {
			found[s].largest = c.largest
		}
	}
}
