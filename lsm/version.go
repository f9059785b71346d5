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

// A mem is a memtable with the log that backs it.
//
// Invariant: a record in a mem is in the mem's segments or in later ones, so
// that the segments before those of the oldest mem are not needed.
//
// Its memory is freed when it is in no version that is held. Invariant: whoever
// touches its records holds a version that it is in, from before until after; or
// has entered it, which keeps it from being flushed and thus in the current
// version; or is flushLoop, which alone takes mems out of the current version.
// Enter and Leave are safe without.
type mem struct {
	*memtable.Table
	versions atomic.Int64               // that it is in
	number   uint64                     // counts the memtables of this Open
	first    uint64                     // its first segment
	segments int                        // how many; owned by the log's goroutine
	logged   int64                      // bytes in those before the last one; likewise
	raw      atomic.Int64               // bytes of all its records in the log, about
	flushed  chan struct{}              // closed when its records are in tables
	awaited  atomic.Bool                // somebody waits for that
	wanted   atomic.Bool                // somebody patient does
	top      atomic.Pointer[vclock.Dot] // its highest dot; nil while it may change
	read     atomic.Pointer[base.Bits]  // marks of the tokens that were read; nil: none
	marks    uint64                     // how many there are
	miscount atomic.Int64               // of the Balance of it and all newer ones: see recount
}

// above reports whether the memtable, which is sealed, may hold a dot above d.
// Writes mostly come in the order of their stamps: for them that is the answer,
// and a look into a memtable that the processor has not in its cache is saved.
func (m *mem) above(d vclock.Dot) bool {
	top := m.top.Load()
	if top == nil {
		if !m.Quiet() {
			return true
		}
		now := m.Top()
		top = &now
		m.top.Store(top)
	}
	return d.Less(*top)
}

// size is what its tables may take. Its memory comes in large pieces, which may be empty.
func (m *mem) size() int64 { return min(m.Bytes(), m.raw.Load()) }

// appendTo appends all records, encoded for the log.
func (m *mem) appendTo(dst []byte) []byte {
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
	file, filter, index atomic.Pointer[part]
	outlineBytes        int64       // as they are counted; guarded by metadata.mu
	counted             rank        // for which its filter counts while that is not 0; guarded likewise
	loading             atomic.Bool // somebody reads the filter or the index

	versions atomic.Int64  // that it is in
	handles  atomic.Int64  // open descriptors of it; less discarded when no version has it any more
	reads    atomic.Uint64 // see inDemand
	obsolete atomic.Bool   // no manifest names it any more: delete the file
	suspect  atomic.Bool   // damage was met in it
	sick     atomic.Bool   // it could not be read, and will be read again
	aside    atomic.Bool   // no manifest names it any more because of that: keep the file
	strays   uint64        // the last memtable whose log may hold strays of it: see Tree.strays
	plain    bool          // it is known to have no causal record, and none of a system token
	purged   bool          // a merge of the whole slice wrote it, all behind the horizon
	awaits   awaited       // with purged: what was kept for the horizon alone
}

// An awaited is a record that a merge of a whole slice could not drop since its token's
// horizon was behind it. The zero value is none.
type awaited struct {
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
	holders  [readSlots]holders
	replaced atomic.Bool // nobody new holds on to it
	ended    atomic.Bool // and nobody is left
	mems     []*mem      // newest first; the first one is active
	// bytes are those of all tables, rawBytes those of the keys and values of their records.
	bytes, rawBytes, records uint64
	// slices are the runs of each token slice, highest max dot first.
	slices [][]*run
	// damaged is what may be missing from the tables.
	damaged []Range
	// dropped are the parts of tables that count as not there, by file number.
	dropped map[uint64]base.Spans
}

// readWhole gives the bytes of tables up to which reads bring all of them into the page cache. That has
// to hold them beside what else the machine does, and it must take only a second or two: meanwhile
// each get waits for a hundred times what it needs.
func readWhole(memory int64) uint64 { return uint64(min(memory/2, 1<<30)) }

// fits reports whether the tables are small enough for that.
func (t *Tree) fits() bool {
	v := t.version.Load()
	return v != nil && v.bytes <= t.readWhole
}

// slice gives the index of a token's slice.
func (t *Tree) slice(token uint64) int { return int(token >> t.sliceShift) }

// readSlots is how many counters there are of what readers hold: one would be
// handed from core to core with every read. A goroutine gives back in the slot in
// which it took, and the readers of one core have few slots in common with those
// of another: see lookup.
const readSlots = 16

// holders counts in a slot. Each has a pair of cache lines, as they are fetched.
type holders struct {
	atomic.Int64
	_ [120]byte
}

// acquire gives the current version, or nil when the tree is closed. It never
// blocks. Release it with the same slot.
func (t *Tree) acquire(slot int) *version {
	for {
		v := t.version.Load()
		if v == nil {
			return nil
		}
		v.holders[slot].Add(1)
		if t.version.Load() == v {
			return v
		}
		t.release(v, slot) // it may have ended
	}
}

// release gives up a version. Memtables that only it held are freed, tables are
// left to the janitor.
func (t *Tree) release(v *version, slot int) {
	v.holders[slot].Add(-1)
	if v.replaced.Load() {
		t.end(v)
	}
}

// replace gives up a version that has just ceased to be the current one.
func (t *Tree) replace(v *version) {
	v.replaced.Store(true)
	t.end(v)
}

// end releases the resources of a replaced version if it has no readers left.
//
// Invariant: once the version is replaced, an empty slot gains no reader. A reader that
// registers late sees the newer version and does not use this one. The last reader to
// leave therefore finds all slots empty.
func (t *Tree) end(v *version) {
	for i := range v.holders {
		if v.holders[i].Load() != 0 {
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
	t.bury(dead)
}

// bury leaves tables that nothing holds any more to the janitor, after one holder
// has gone.
func (t *Tree) bury(dead []*tableFile) {
	t.mu.Lock()
	t.mu.dead = append(t.mu.dead, dead...)
	t.mu.versions--
	last := t.mu.versions == 0
	t.mu.Unlock()
	if last {
		close(t.idle)
	} else if len(dead) > 0 {
		kick(t.compactKick)
	}
}

// change installs the version that f makes of the current one. f changes the
// copy that it is given and does no I/O. What the manifest says beside the tables
// comes in by editHeld alone, together with the tables: another change, of a
// rotation, may come between an edit and its version.
func (t *Tree) change(f func(v *version)) {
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
		t.replace(old)
	}
}

// takeIn sets what of a manifest's state is no table.
func (v *version) takeIn(state *manifest.State) {
	v.damaged = nil
	for _, d := range state.Damaged {
		v.damaged = append(v.damaged, rangeOf(d))
	}
	v.dropped = state.Dropped
}

// replace takes runs out of a version and puts tables in.
func (v *version) replace(remove []*run, add []*tableFile) {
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
		s = append(s, runsOf(files)...)
		slices.SortFunc(s, func(a, b *run) int {
			return cmp.Or(b.maxDot.Compare(a.maxDot), cmp.Compare(b.files[0].ID, a.files[0].ID))
		})
		v.slices[i] = s
	}
}

// kick wakes the goroutine that waits on c, which has capacity 1.
func kick(c chan struct{}) {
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

	cleanSamples int // that found no garbage, present or to come; owned by surveyLoop
	// alive is the number of keys with a value for each record, as the last sample of the slice
	// has found; nil before.
	alive atomic.Pointer[float64]
}

// runsOf makes runs of the tables of one slice.
func runsOf(files []*tableFile) []*run {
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

// find gives the table that may hold the token, or nil.
func (r *run) find(token uint64) *tableFile {
	i := 0
	if len(r.files) > 1 {
		i = sort.Search(len(r.files), func(i int) bool { return r.files[i].MaxToken >= token })
	}
	if i == len(r.files) || !r.files[i].covers(token) {
		return nil
	}
	return r.files[i]
}

// between gives the tables that may hold tokens from lo to hi.
func (r *run) between(lo, hi uint64) []*tableFile {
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

// current reports whether all of the runs are still in the tree. The answer stays valid
// while the caller holds t.edits.
func (t *Tree) current(runs ...*run) bool {
	v := t.acquire(0)
	if v == nil {
		return false
	}
	defer t.release(v, 0)
	return !slices.ContainsFunc(runs, func(r *run) bool { return !slices.Contains(v.slices[r.files[0].Slice], r) })
}

// runOf gives the run that has the table in the current version, or nil.
func (t *Tree) runOf(f *tableFile) *run {
	v := t.acquire(0)
	if v == nil {
		return nil
	}
	defer t.release(v, 0)
	for _, r := range v.slices[f.Slice] {
		if slices.Contains(r.files, f) {
			return r
		}
	}
	return nil
}

// exchange puts other tables in the place of one in a run.
func (v *version) exchange(r *run, f *tableFile, by ...*tableFile) {
	for _, other := range r.files {
		if other != f {
			by = append(by, other)
		}
	}
	v.replace([]*run{r}, by)
}

// shapes describes a version to package compaction. It asks for the horizon.
func (t *Tree) shapes(v *version) [][]compaction.Run {
	all := make([][]compaction.Run, len(v.slices))
	t.mu.Lock()
	found := t.mu.waste
	t.mu.Unlock()
	for i, s := range v.slices {
		all[i] = make([]compaction.Run, len(s))
		proven := t.provenUpTo(i, s)
		for j, r := range s {
			c := compaction.Run{Level: r.level, Bytes: r.bytes}
			for _, f := range r.files {
				c.Records += f.Count
				c.Purgeable += min(f.Count, t.purgeableIn(f)+v.droppedIn(f))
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

// horizonSamples is how many tokens of a slice provenUpTo asks.
const horizonSamples = 64

// provenUpTo gives the lowest horizon of a slice, as far as some of its tokens tell. Those without
// any do not count: they are other nodes'. It is the highest dot there is where no run is to be kept
// apart, as on a volume that is nearly full.
func (t *Tree) provenUpTo(slice int, runs []*run) vclock.Dot {
	low := unknownDot
	if t.o.Horizon == nil || len(runs) < 2 || t.space.tight.Load() {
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

// purgeableIn estimates the records of a table that a merge of its whole slice
// would drop: none before the horizon is past the table, and none in a table
// that came out of such a merge, which has dropped what it could, until the horizon
// is past what that kept.
func (t *Tree) purgeableIn(f *tableFile) uint64 {
	if f.Tombstones+f.Expiring == 0 || (f.purged && !t.arrived(f.awaits)) || f.strayed() {
		return 0
	}
	if t.o.Horizon == nil {
		return f.weightedTombstones()
	}
	h := t.horizon(&f.Table)
	if h.Less(f.MaxDot) {
		return 0
	}
	n := f.weightedTombstones()
	if f.Expiring > 0 && t.passed(f.MaxDeadline, h) {
		n += f.Expiring
	}
	return min(n, f.Count)
}

// arrived reports whether the horizon is past what a merge kept for it.
func (t *Tree) arrived(a awaited) bool {
	return !a.dot.IsZero() && !t.o.Horizon(a.token).Less(a.dot)
}
