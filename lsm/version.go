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

// A memTable is a memtable together with its WAL bookkeeping.
//
// Invariant: all records of a memTable are logged in WAL segment firstSegment or later. The segments before the
// oldest memTable's firstSegment are therefore not needed.
//
// The memory is freed when no live version contains the memTable. Code that accesses its records must therefore
// hold such a version, or be between BeginWrite and EndWrite, which prevents the flush. flushLoop needs neither
// protection, because no other goroutine removes memtables from the current version. BeginWrite and EndWrite
// themselves are always safe to call.
type memTable struct {
	*memtable.Table
	versions        atomic.Int64 // number of live versions that contain the memtable
	number          uint64       // sequence number since Open
	firstSegment    uint64
	segments        int                        // number of WAL segments; owned by logLoop
	earlierLogBytes int64                      // bytes in all but the last segment; owned by logLoop
	keepsLog        bool                       // its flush releases no segment; set before it is frozen
	logBytes        atomic.Int64               // approximate WAL size of all its records
	flushed         chan struct{}              // closed when the flush is complete
	flushAwaited    atomic.Bool                // a Flush call waits for this memtable
	flushWanted     atomic.Bool                // a low-priority caller waits for the flush
	cachedMaxDot    atomic.Pointer[vclock.Dot] // nil until the memtable is immutable
	readBits        atomic.Pointer[base.Bits]  // bitmap of the tokens read; nil before the first read
	numReadBits     uint64
	// keyOvercount is a correction, found by sampling, that EstimatedKeys subtracts from the key count. It is
	// needed because memtables count a key as new even if a table already has it. Only the oldest memtable's value
	// is used.
	keyOvercount atomic.Int64
}

// mayHaveDotAbove reports whether the frozen memtable may hold a dot (write ID) above d. Most writes arrive in
// timestamp order, so this check usually saves a lookup and its CPU cache misses.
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

// size estimates the disk space needed to flush m. It is capped by the WAL size, because memory is allocated in
// large pieces that may be mostly empty.
func (m *memTable) size() int64 { return min(m.Bytes(), m.logBytes.Load()) }

// appendEncodedRecords appends all records, encoded for the log.
func (m *memTable) appendEncodedRecords(dst []byte) []byte {
	v := m.View(0, math.MaxUint64)
	defer v.Close()
	for i := range v.Len() {
		r := v.At(i)
		dst = base.AppendRecord(dst, &r)
	}
	return dst
}

// A tableFile is a live table. Its file, filter and index are loaded on demand (see metadataCache).
type tableFile struct {
	manifest.Table
	t *Tree

	topIndex            atomic.Pointer[table.TopIndex]
	file, filter, index atomic.Pointer[tableResource]
	topIndexBytes       int64 // guarded by metadataCache.mu
	// The metadata cache adds up the sizes of Bloom filters for each eviction priority. countedRank is the priority
	// under which this table's filter was added. It is guarded by metadataCache.mu.
	countedRank evictionRank
	loading     atomic.Bool // a goroutine is loading the filter or the index

	versions    atomic.Int64  // number of versions and pins that reference the table
	handles     atomic.Int64  // number of open descriptors; made negative when the table is discarded
	reads       atomic.Uint64 // read count, used for cache warming
	obsolete    atomic.Bool   // removed from the manifest, so the file is to be deleted
	corrupt     atomic.Bool
	unreadable  atomic.Bool // had an I/O error and is scheduled for a reread
	quarantined atomic.Bool // removed from the manifest as corrupt; the file is kept
	// awaitsNextChunk is set if the table's latest dropped range comes from a chunk of an ordinary compaction. While
	// writes continue, later chunks consume the rest, so trimming the table would be wasted work.
	awaitsNextChunk atomic.Bool
	// walCopiesUntil is a memtable number. Until that memtable is flushed, the WAL may still hold copies of this
	// table's records.
	walCopiesUntil uint64
	// onlyPlainUserRecords is set if the table is known to have no causal or system records.
	onlyPlainUserRecords bool
	// systemBalance is the number of system records that are not tombstones, minus the number that are. It is 0 for a
	// large table from before Open.
	systemBalance int64
	// summaries describes the records of a table in a small tree. It is valid only if it has Count entries.
	summaries []recordSummary
	// purged is set if compacting this table again would probably drop no more tombstones. For that, the table must
	// come from a compaction of all runs of its keyspace slice. The estimated tombstone GC horizon must also have
	// passed all of the table's records by then.
	purged bool
	// firstUnpurged is the first record that was too new to purge when the table was written. Once the tombstone GC
	// horizon passes this record, the table may be worth compacting again.
	firstUnpurged unpurgedRecord
}

// An unpurgedRecord identifies a record that a compaction kept because the tombstone GC horizon had not passed it.
// The zero value means no record.
type unpurgedRecord struct {
	token uint64
	dot   vclock.Dot
}

func (f *tableFile) name() string { return f.t.tableName(&f.Table) }

// tableName returns the path of a table's file.
func (t *Tree) tableName(m *manifest.Table) string {
	if m.Cold {
		return path.Join(t.cold.dir, base.TableName(m.ID))
	}
	return path.Join(t.dir, base.TableName(m.ID))
}

// covers reports whether the token is within the table's range.
func (f *tableFile) covers(token uint64) bool { return f.MinToken <= token && token <= f.MaxToken }

// A version is an immutable snapshot of the tree's list of memtables and tables. A reader holds a reference to one
// version.
type version struct {
	refs     [readSlots]paddedCounter
	replaced atomic.Bool // the version is no longer current and gains no readers
	ended    atomic.Bool // the last reader has left and the version was freed
	mems     []*memTable // newest first; the first one is active
	// bytes, rawBytes and records are totals over all tables: size on disk, uncompressed size, and record count.
	bytes, rawBytes, records uint64
	// slices holds the runs of each slice of the token space. The run with the newest write comes first.
	slices [][]*run
	// damaged lists the token ranges that may have lost records.
	damaged []Range
	// dropped maps a table's number to the token ranges that readers must ignore in that table.
	dropped map[uint64]base.Spans
}

// readaheadLimitFor returns the largest total table size for which gets use readahead to warm the page cache. The
// tables must fit into half of the machine's memory. The limit is at most 1 GiB so that warming ends within
// seconds, because readahead makes a get read about a hundred times as much.
func readaheadLimitFor(memory int64) uint64 { return uint64(min(memory/2, 1<<30)) }

// isSmallEnoughForReadahead reports whether the total size of the tables is within readaheadLimit.
func (t *Tree) isSmallEnoughForReadahead() bool {
	v := t.version.Load()
	return v != nil && v.bytes <= t.readaheadLimit
}

// sliceIndex returns the index of the keyspace slice that contains token.
func (t *Tree) sliceIndex(token uint64) int { return int(token >> t.sliceShift) }

// readSlots is the number of shards in the reference counts that readers update. A single counter would bounce
// between cores on every read. A reference must be released in the slot in which it was acquired.
const readSlots = 16

// A paddedCounter is an atomic counter padded to two cache lines, since CPUs fetch lines in pairs.
type paddedCounter struct {
	atomic.Int64
	_ [120]byte
}

// acquireVersion returns a reference to the current version, or nil if the tree is closed. It never blocks. Pass
// the same slot to releaseVersion.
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
		t.releaseVersion(v, slot) // v was replaced and may already be freed, so retry.
	}
}

// releaseVersion drops a reference to v. The last reference to an old version frees its unused memtables and queues
// its unused tables for deletion.
func (t *Tree) releaseVersion(v *version, slot int) {
	v.refs[slot].Add(-1)
	if v.replaced.Load() {
		t.freeVersionIfUnused(v)
	}
}

// retireVersion marks v as no longer current, and frees it if it has no readers.
func (t *Tree) retireVersion(v *version) {
	v.replaced.Store(true)
	t.freeVersionIfUnused(v)
}

// freeVersionIfUnused releases the resources of a replaced version if it has no readers left.
//
// Invariant: a replaced version gains no readers, so its reference counters can be checked one by one. A late
// acquireVersion may still increment a counter, but then sees the newer version and releases this one unused.
// Whoever releases the last reference therefore finds all counters at zero.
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
	t.noteVersionOrPinReleased(dead)
}

// noteVersionOrPinReleased is called when a version is freed or a table is unpinned. It decrements t.mu.versions,
// which counts both live versions and pins. It also queues the given unreferenced tables for compactLoop to
// discard.
func (t *Tree) noteVersionOrPinReleased(unusedTables []*tableFile) {
	t.mu.Lock()
	t.mu.unusedTables = append(t.mu.unusedTables, unusedTables...)
	t.mu.versions--
	last := t.mu.versions == 0
	t.mu.Unlock()
	if last {
		close(t.versionsReleased)
	} else if len(unusedTables) > 0 {
		wake(t.compactSignal)
	}
}

// installVersion copies the current version, lets f modify the copy, and makes it current. f must do no I/O.
//
// The lists of damaged and dropped token ranges come from the old version, not from the manifest. Otherwise readers
// could see the ranges of a concurrent manifest edit before they see its tables.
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

// setDamagedAndDroppedRanges sets the version's damaged and dropped ranges from the manifest state.
func (v *version) setDamagedAndDroppedRanges(state *manifest.State) {
	v.damaged = nil
	for _, d := range state.Damaged {
		v.damaged = append(v.damaged, damagedRange(d))
	}
	v.dropped = state.Dropped
}

// replaceRuns removes runs from v and adds tables, which it groups into new runs.
func (v *version) replaceRuns(remove []*run, add []*tableFile) {
	bySlice := map[uint32][]*tableFile{}
	for _, f := range add {
		bySlice[f.Slice] = append(bySlice[f.Slice], f)
	}
	for _, r := range remove {
		s := r.files[0].Slice
		bySlice[s] = append(bySlice[s], nil...) // Rebuild this keyspace slice even if it gets no new tables.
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

// wake signals the goroutine that waits on c, without blocking. c must have capacity 1.
func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// A run is a sorted sequence of non-overlapping tables in one keyspace slice. Its list of tables is immutable, and
// versions share the same run value.
type run struct {
	level  uint8
	files  []*tableFile // ascending by token, at least one
	maxDot vclock.Dot   // the highest dot in any of the tables
	bytes  uint64

	// cleanSamples counts how often this run was sampled without finding garbage or expiring data. isGarbageFree
	// uses the count when table metadata cannot rule out garbage. It is owned by samplingLoop.
	cleanSamples int
	// liveKeysPerRecord is the ratio of live keys to records in the last sample of the keyspace slice, or nil
	// before the first sample.
	liveKeysPerRecord atomic.Pointer[float64]
}

// groupIntoRuns groups the tables of one keyspace slice by level and run ID.
func groupIntoRuns(files []*tableFile) []*run {
	slices.SortFunc(files, func(a, b *tableFile) int {
		return cmp.Or(cmp.Compare(a.Level, b.Level), cmp.Compare(a.Run, b.Run), cmp.Compare(a.MinToken, b.MinToken))
	})
	var runs []*run
	for _, f := range files {
		n := len(runs)
		if n == 0 || runs[n-1].level != f.Level || runs[n-1].files[0].Run != f.Run {
			runs = append(runs, &run{level: f.Level})
			n++
		}
		r := runs[n-1]
		r.files = append(r.files, f)
		r.bytes += f.Bytes
		r.maxDot = higherDot(r.maxDot, f.MaxDot)
	}
	return runs
}

// findTable returns the table whose range contains token, or nil.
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

// tablesBetween returns the tables that overlap the tokens from lo to hi.
func (r *run) tablesBetween(lo, hi uint64) []*tableFile {
	i := sort.Search(len(r.files), func(i int) bool { return r.files[i].MaxToken >= lo })
	j := i + sort.Search(len(r.files)-i, func(j int) bool { return r.files[i+j].MinToken > hi })
	return r.files[i:j]
}

// tables iterates over all tables of the version.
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

// areRunsCurrent reports whether all of the runs are still in the tree. The answer stays valid while the caller
// holds t.editLock.
func (t *Tree) areRunsCurrent(runs ...*run) bool {
	v := t.acquireVersion(0)
	if v == nil {
		return false
	}
	defer t.releaseVersion(v, 0)
	return !slices.ContainsFunc(runs, func(r *run) bool { return !slices.Contains(v.slices[r.files[0].Slice], r) })
}

// runOf returns the run that contains f in the current version, or nil.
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

// replaceTable replaces table f of run r by zero or more tables.
func (v *version) replaceTable(r *run, f *tableFile, by ...*tableFile) {
	for _, other := range r.files {
		if other != f {
			by = append(by, other)
		}
	}
	v.replaceRuns([]*run{r}, by)
}

// describeRuns converts the runs of v to the input of the compaction picker. It calls Options.Horizon.
func (t *Tree) describeRuns(v *version) [][]compaction.Run {
	all := make([][]compaction.Run, len(v.slices))
	t.mu.Lock()
	found := t.mu.garbage
	t.mu.Unlock()
	for i, s := range v.slices {
		all[i] = make([]compaction.Run, len(s))
		proven := t.sliceGCHorizon(i, s)
		for j, r := range s {
			c := compaction.Run{Level: r.level, Bytes: r.bytes}
			for _, f := range r.files {
				c.Records += f.Count
				c.Purgeable += min(f.Count, t.estimatePurgeable(f)+v.droppedRecords(f))
				if proven.Less(f.MaxDot) {
					c.BytesAboveHorizon += f.Bytes
				}
			}
			if i < len(found) && slices.Contains(s, found[i].largest) {
				// Sampling found much garbage in this keyspace slice, and that estimate is still valid. The
				// estimate is a fraction of the bytes, but the compaction picker needs a number of records.
				c.HasMuchGarbage = true
				c.Purgeable = max(c.Purgeable, uint64(math.Ceil(found[i].share*float64(c.Records))))
			}
			all[i][j] = c
		}
	}
	return all
}

// horizonSamples is the number of tokens at which sliceGCHorizon queries Options.Horizon.
const horizonSamples = 64

// sliceGCHorizon estimates the lowest tombstone GC horizon in a keyspace slice by sampling tokens. Tokens without a
// horizon belong to other nodes and are skipped. Compactions use the result to keep records above the horizon apart
// from those below it. When that is not wanted, as on a nearly full volume, the result is the highest possible dot.
func (t *Tree) sliceGCHorizon(slice int, runs []*run) vclock.Dot {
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

// estimatePurgeable estimates how many records of f a compaction of its whole keyspace slice would drop. It returns
// 0 until the tombstone GC horizon has passed all records of f, or if the last compaction has already purged all it
// could.
func (t *Tree) estimatePurgeable(f *tableFile) uint64 {
	if f.Tombstones+f.Expiring == 0 || (f.purged && !t.gc.hasGCHorizonPassed(f.firstUnpurged)) || f.mayHaveRecordsInWAL() {
		return 0
	}
	if t.o.Horizon == nil {
		return f.sizeWeightedTombstoneCount()
	}
	h := t.gc.tableGCHorizon(&f.Table)
	if h.Less(f.MaxDot) {
		return 0
	}
	n := f.sizeWeightedTombstoneCount()
	if f.Expiring > 0 && t.gc.isExpiredOnAllReplicas(f.MaxDeadline, h) {
		n += f.Expiring
	}
	return min(n, f.Count)
}
