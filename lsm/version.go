package lsm

import (
	"cmp"
	"iter"
	"math"
	"path"
	"slices"
	"sort"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/memtable"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/vclock"
)

// A memTable is a memtable with the log that backs it.
//
// Invariant: a record in a mem is in the mem's segments or in later ones, so
// that the segments before those of the oldest mem are not needed.
//
// Its memory is freed when it is in no version that is held. Invariant: whoever
// touches its records holds a version that it is in, from before until after; or
// has entered it, which keeps it from being flushed and thus in the current
// version; or is flushLoop, which alone takes mems out of the current version.
// Enter and Leave are safe without.
type memTable struct {
	*memtable.Table
	versions        atomic.Int64               // that it is in
	number          uint64                     // counts the memtables of this Open
	firstSegment    uint64                     // its first segment
	segments        int                        // how many; owned by the log's goroutine
	earlierLogBytes int64                      // bytes in those before the last one; likewise
	logBytes        atomic.Int64               // bytes of all its records in the log, about
	flushed         chan struct{}              // closed when its records are in tables
	flushAwaited    atomic.Bool                // somebody waits for that
	flushWanted     atomic.Bool                // somebody patient does
	cachedMaxDot    atomic.Pointer[vclock.Dot] // its highest dot; nil while it may change
	readBits        atomic.Pointer[base.Bits]  // marks of the tokens that were read; nil: none
	numReadBits     uint64                     // how many there are
	keyOvercount    atomic.Int64               // of the Balance of it and all newer ones: see recount
}

// mayHaveDotAbove reports whether the memtable, which is sealed, may hold a dot above d.
// Writes mostly come in the order of their stamps: for them that is the answer,
// and a look into a memtable that the processor has not in its cache is saved.
func (m *memTable) mayHaveDotAbove(d vclock.Dot) bool {
	top := m.cachedMaxDot.Load()
	if top == nil {
		if !m.IsImmutable() {
			return true
		}
		now := m.MaxDot()
		top = &now
		m.cachedMaxDot.Store(top)
	}
	return d.Less(*top)
}

// size is what its tables may take. Its memory comes in large pieces, which may be empty.
func (m *memTable) size() int64 { return min(m.Bytes(), m.logBytes.Load()) }

// appendTo appends all records, encoded for the log.
func (m *memTable) appendTo(dst []byte) []byte {
	v := m.View(0, math.MaxUint64)
	defer v.Close()
	for i := range v.Len() {
		r := v.At(i)
		dst = base.AppendRecord(dst, &r)
	}
	return dst
}

// A tableFile is a live table. Its outline and its parts are loaded when they are needed: see
// metadata.
type tableFile struct {
	manifest.Table
	t *Tree

	outline             atomic.Pointer[table.Outline]
	file, filter, index atomic.Pointer[tableResource]
	outlineBytes        int64        // as they are counted; guarded by metadata.mu
	countedRank         evictionRank // for which its filter counts while that is not 0; guarded likewise
	loading             atomic.Bool  // somebody reads the filter or the index

	versions             atomic.Int64   // that it is in
	handles              atomic.Int64   // open descriptors of it; less discarded when no version has it any more
	reads                atomic.Uint64  // see countReadForWarming
	obsolete             atomic.Bool    // no manifest names it any more: delete the file
	corrupt              atomic.Bool    // damage was met in it
	unreadable           atomic.Bool    // it could not be read, and will be read again
	quarantined          atomic.Bool    // no manifest names it any more because of that: keep the file
	strayLimit           uint64         // the last memtable whose log may hold strays of it: see Tree.strays
	onlyPlainUserRecords bool           // it is known to have no causal record, and none of a system token
	purged               bool           // a merge of the whole slice wrote it, all behind the horizon
	firstUnpurged        unpurgedRecord // with purged: what was kept for the horizon alone
}

// An unpurgedRecord is a record that a merge of a whole slice could not drop since its token's
// horizon was behind it. The zero value is none.
type unpurgedRecord struct {
	token uint64
	dot   vclock.Dot
}

func (f *tableFile) name() string { return f.t.tableName(&f.Table) }

// tableName gives the path of a table's file.
func (t *Tree) tableName(m *manifest.Table) string {
	if m.Cold {
		return path.Join(t.cold, base.TableName(m.ID))
	}
	return path.Join(t.dir, base.TableName(m.ID))
}

// covers reports whether the token is within the table's range.
func (f *tableFile) covers(token uint64) bool { return f.MinToken <= token && token <= f.MaxToken }

// A version is what the tree holds at one instant. Readers hold on to one; it
// is never changed.
type version struct {
	refs     [readSlots]paddedCounter
	replaced atomic.Bool // nobody new holds on to it
	ended    atomic.Bool // and nobody is left
	mems     []*memTable // newest first; the first one is active
	// bytes are those of all tables, rawBytes those of the keys and values of their records.
	bytes, rawBytes, records uint64
	// slices are the runs of each token slice, highest max dot first.
	slices [][]*run
	// damaged is what may be missing from the tables.
	damaged []Range
	// dropped are the parts of tables that count as not there, by file number.
	dropped map[uint64]base.Spans
}

// readaheadLimitFor gives the bytes of tables up to which reads bring all of them into the page cache. That has
// to hold them beside what else the machine does, and it must take only a second or two: meanwhile
// each get waits for a hundred times what it needs.
func readaheadLimitFor(memory int64) uint64 { return uint64(min(memory/2, 1<<30)) }

// isSmallEnoughForReadahead reports whether the tables are small enough for that.
func (t *Tree) isSmallEnoughForReadahead() bool {
	v := t.version.Load()
	return v != nil && v.bytes <= t.readaheadLimit
}

// sliceIndex gives the index of a token's slice.
func (t *Tree) sliceIndex(token uint64) int { return int(token >> t.sliceShift) }

// readSlots is how many counters there are of what readers hold: one would be
// handed from core to core with every read. A goroutine gives back in the slot in
// which it took, and the readers of one core have few slots in common with those
// of another: see lookup.
const readSlots = 16

// paddedCounter counts in a slot. Each has a pair of cache lines, as they are fetched.
type paddedCounter struct {
	atomic.Int64
	_ [120]byte
}

// acquireVersion gives the current version, or nil when the tree is closed. It never
// blocks. Release it with the same slot.
func (t *Tree) acquireVersion(slot int) *version {
	for {
		v := t.version.Load()
		if v == nil {
			return nil
		}
		v.refs[slot].Add(1)
		if t.version.Load() == v {
			return v
		}
		t.releaseVersion(v, slot) // it may have ended
	}
}

// releaseVersion gives up a version. Memtables that only it held are freed, tables are
// left to the janitor.
func (t *Tree) releaseVersion(v *version, slot int) {
	v.refs[slot].Add(-1)
	if v.replaced.Load() {
		t.freeVersionIfUnused(v)
	}
}

// retireVersion gives up a version that has just ceased to be the current one.
func (t *Tree) retireVersion(v *version) {
	v.replaced.Store(true)
	t.freeVersionIfUnused(v)
}

// freeVersionIfUnused releases the resources of a replaced version if it has no readers left.
//
// Invariant: once the version is replaced, an empty slot gains no reader. A reader that
// registers late sees the newer version and does not use this one. The last reader to
// leave therefore finds all slots empty.
func (t *Tree) freeVersionIfUnused(v *version) {
	for i := range v.refs {
		if v.refs[i].Load() != 0 {
			return
		}
	}
	if !v.ended.CompareAndSwap(false, true) {
		return
	}
	for _, m := range v.mems {
		if m.versions.Add(-1) == 0 {
			m.Free()
		}
	}
	var dead []*tableFile
	for f := range v.tables() {
		if f.versions.Add(-1) == 0 {
			dead = append(dead, f)
		}
	}
	t.dropRefAndQueueTables(dead)
}

// dropRefAndQueueTables leaves tables that nothing holds any more to the janitor, after one holder
// has gone.
func (t *Tree) dropRefAndQueueTables(dead []*tableFile) {
	t.mu.Lock()
	t.mu.isDeadBehindHorizon = append(t.mu.isDeadBehindHorizon, dead...)
	t.mu.versions--
	last := t.mu.versions == 0
	t.mu.Unlock()
	if last {
		close(t.versionsReleased)
	} else if len(dead) > 0 {
		wake(t.compactSignal)
	}
}

// installVersion installs the version that f makes of the current one. f changes the
// copy that it is given and does no I/O. What the manifest says beside the tables
// comes in by commitEditLocked alone, together with the tables: another change, of a
// rotation, may come between an edit and its version.
func (t *Tree) installVersion(f func(v *version)) {
	t.mu.Lock()
	old := t.version.Load()
	v := &version{}
	if old != nil {
		v.mems = slices.Clone(old.mems)
		v.slices = slices.Clone(old.slices)
		v.damaged = old.damaged
		v.dropped = old.dropped
	}
	f(v)
	for _, m := range v.mems {
		m.versions.Add(1)
	}
	for f := range v.tables() {
		f.versions.Add(1)
		v.bytes += f.Bytes
		v.rawBytes += f.RawBytes
		v.records += f.Count
	}
	t.mu.versions++
	t.version.Store(v)
	t.mu.Unlock()
	if old != nil {
		t.retireVersion(old)
	}
}

// copyRangesFrom sets what of a manifest's state is no table.
func (v *version) copyRangesFrom(state *manifest.State) {
	v.damaged = nil
	for _, d := range state.Damaged {
		v.damaged = append(v.damaged, damagedRange(d))
	}
	v.dropped = state.Dropped
}

// replaceRuns takes runs out of a version and puts tables in.
func (v *version) replaceRuns(remove []*run, add []*tableFile) {
	bySlice := map[uint32][]*tableFile{}
	for _, f := range add {
		bySlice[f.Slice] = append(bySlice[f.Slice], f)
	}
	for _, r := range remove {
		s := r.files[0].Slice
		bySlice[s] = append(bySlice[s], nil...) // touched, also when nothing comes instead
	}
	for i, files := range bySlice {
		s := slices.DeleteFunc(slices.Clone(v.slices[i]), func(r *run) bool { return slices.Contains(remove, r) })
		s = append(s, groupIntoRuns(files)...)
		slices.SortFunc(s, func(a, b *run) int {
			return cmp.Or(b.maxDot.Compare(a.maxDot), cmp.Compare(b.files[0].ID, a.files[0].ID))
		})
		v.slices[i] = s
	}
}

// wake wakes the goroutine that waits on c, which has capacity 1.
func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// A run is a sequence of tables of one slice that do not overlap: a token is in
// one of them. Its tables never change, and it is the same in all versions that have it.
type run struct {
	level  uint8
	files  []*tableFile // ascending by token, at least one
	maxDot vclock.Dot   // the highest of any
	bytes  uint64

	cleanSamples int // that found no garbage, present or to come; owned by samplingLoop
	// liveKeysPerRecord is the number of keys with a value for each record, as the last sample of the slice
	// has found; nil before.
	liveKeysPerRecord atomic.Pointer[float64]
}

// groupIntoRuns makes runs of the tables of one slice.
func groupIntoRuns(files []*tableFile) []*run {
	slices.SortFunc(files, func(a, b *tableFile) int {
		return cmp.Or(cmp.Compare(a.Level, b.Level), cmp.Compare(a.Run, b.Run), cmp.Compare(a.MinToken, b.MinToken))
	})
	var runs []*run
	for _, f := range files {
		n := len(runs)
		if n == 0 || runs[n-1].level != f.Level || runs[n-1].files[0].Run != f.Run {
			runs = append(runs, &run{level: f.Level})
			n = n + 1
		}
		r := runs[n-1]
		r.files = append(r.files, f)
		r.bytes += f.Bytes
		if r.maxDot.Less(f.MaxDot) {
			r.maxDot = f.MaxDot
		}
	}
	return runs
}

// findTable gives the table that may hold the token, or nil.
func (r *run) findTable(token uint64) *tableFile {
	i := 0
	if len(r.files) > 1 {
		i = sort.Search(len(r.files), func(i int) bool { return r.files[i].MaxToken >= token })
	}
	if i == len(r.files) || !r.files[i].covers(token) {
		return nil
	}
	return r.files[i]
}

// tablesBetween gives the tables that may hold tokens from lo to hi.
func (r *run) tablesBetween(lo, hi uint64) []*tableFile {
	i := sort.Search(len(r.files), func(i int) bool { return r.files[i].MaxToken >= lo })
	j := i + sort.Search(len(r.files)-i, func(j int) bool { return r.files[i+j].MinToken > hi })
	return r.files[i:j]
}

// tables gives all tables of a version.
func (v *version) tables() iter.Seq[*tableFile] {
	return func(yield func(*tableFile) bool) {
		for _, s := range v.slices {
			for _, r := range s {
				for _, f := range r.files {
					if !yield(f) {
						return
					}
				}
			}
		}
	}
}

// areRunsCurrent reports whether all of the runs are still in the tree. The answer stays valid
// while the caller holds t.edits.
func (t *Tree) areRunsCurrent(runs ...*run) bool {
	v := t.acquireVersion(0)
	if v == nil {
		return false
	}
	defer t.releaseVersion(v, 0)
	return !slices.ContainsFunc(runs, func(r *run) bool { return !slices.Contains(v.slices[r.files[0].Slice], r) })
}

// runOf gives the run that has the table in the current version, or nil.
func (t *Tree) runOf(f *tableFile) *run {
	v := t.acquireVersion(0)
	if v == nil {
		return nil
	}
	defer t.releaseVersion(v, 0)
	for _, r := range v.slices[f.Slice] {
		if slices.Contains(r.files, f) {
			return r
		}
	}
	return nil
}

// replaceTable puts other tables in the place of one in a run.
func (v *version) replaceTable(r *run, f *tableFile, by ...*tableFile) {
	for _, other := range r.files {
		if other != f {
			by = append(by, other)
		}
	}
	v.replaceRuns([]*run{r}, by)
}

// describeRuns describes a version to package compaction. It asks for the horizon.
func (t *Tree) describeRuns(v *version) [][]compaction.Run {
	all := make([][]compaction.Run, len(v.slices))
	t.mu.Lock()
	found := t.mu.garbage
	t.mu.Unlock()
	for i, s := range v.slices {
		all[i] = make([]compaction.Run, len(s))
		proven := t.sliceHorizon(i, s)
		for j, r := range s {
			c := compaction.Run{Level: r.level, Bytes: r.bytes}
			for _, f := range r.files {
				c.Records += f.Count
				c.Purgeable += min(f.Count, t.estimatePurgeable(f)+v.droppedRecords(f))
				if proven.Less(f.MaxDot) {
					c.Unproven += f.Bytes
				}
			}
			if i < len(found) && slices.Contains(s, found[i].largest) { // their weight counts, not their number
				c.Wasteful = true
				c.Purgeable = max(c.Purgeable, uint64(math.Ceil(found[i].share*float64(c.Records))))
			}
			all[i][j] = c
		}
	}
	return all
}

// horizonSamples is how many tokens of a slice sliceHorizon asks.
const horizonSamples = 64

// sliceHorizon gives the lowest horizon of a slice, as far as some of its tokens tell. Those without
// any do not count: they are other nodes'. It is the highest dot there is where no run is to be kept
// apart, as on a volume that is nearly full.
func (t *Tree) sliceHorizon(slice int, runs []*run) vclock.Dot {
	low := unknownDot
	if t.o.Horizon == nil || len(runs) < 2 || t.space.refusingPuts.Load() {
		return low
	}
	span := t.sliceSpan(slice)
	for i := range uint64(horizonSamples) {
		if h := t.o.Horizon(span.Lo + (span.Hi-span.Lo)/horizonSamples*i); !h.IsZero() && h.Less(low) {
			low = h
		}
	}
	return low
}

// estimatePurgeable estimates the records of a table that a merge of its whole slice
// would drop: none before the horizon is past the table, and none in a table
// that came out of such a merge, which has dropped what it could, until the horizon
// is past what that kept.
func (t *Tree) estimatePurgeable(f *tableFile) uint64 {
	if f.Tombstones+f.Expiring == 0 || (f.purged && !t.hasHorizonPassed(f.firstUnpurged)) || f.mayHaveStrays() {
		return 0
	}
	if t.o.Horizon == nil {
		return f.weightedTombstones()
	}
	h := t.tableHorizon(&f.Table)
	if h.Less(f.MaxDot) {
		return 0
	}
	n := f.weightedTombstones()
	if f.Expiring > 0 && t.isExpiredEverywhere(f.MaxDeadline, h) {
		n += f.Expiring
	}
	return min(n, f.Count)
}

// hasHorizonPassed reports whether the horizon is past what a merge kept for it.
func (t *Tree) hasHorizonPassed(a unpurgedRecord) bool {
	return !a.dot.IsZero() && !t.o.Horizon(a.token).Less(a.dot)
}
