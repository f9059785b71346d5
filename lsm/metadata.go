package lsm

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
)

// A rank says which parts of tables keep their memory when there is not enough: the lower ones.
// Tokens are hashes, so all tables of a run are read equally often, and what a part saves for each
// of its bytes is known beforehand. The filter of an upper run has its level as its rank: it saves
// two reads of every get, and the smaller the run, the fewer bytes that takes.
type rank int

const (
	// indexRank is that of all indexes. They save one read of a get that finds its key.
	indexRank rank = compaction.Bottom + iota
	// bottomRank is that of the filters of bottoms, which help only when a key is absent.
	bottomRank
	// fileRank stands for the descriptors, which are bounded by their number.
	fileRank
)

// A part is what a table may have or do without: its open file, its filter or its index. It has a
// count of those who need it: one for being the table's current one, one for each pin.
type part struct {
	file   vfs.File // one of these three
	filter *table.Filter
	index  *table.Index

	f      *tableFile
	slot   *atomic.Pointer[part] // where f has it
	rank   rank
	bytes  int64
	shares int // of a filter: see filterShares
	pins   atomic.Int64
	used   atomic.Bool // a file, since the clock's hand was here
	at     int         // its place among those of its rank; guarded by metadata.mu
	gone   uint64      // the moment of grace when it was taken out
}

// pinned gives the part in a slot with a pin, or nil. The caller is in the grace.
func pinned(slot *atomic.Pointer[part]) *part {
	p := slot.Load()
	if p != nil {
		p.pins.Add(1)
	}
	return p
}

// release gives up a pin. The last one frees or closes the part. p may be nil.
func (p *part) release() error {
	switch {
	case p == nil || p.pins.Add(-1) > 0:
	case p.filter != nil:
		p.filter.Free()
	case p.index != nil:
		p.index.Free()
	default:
		err := p.file.Close()
		if p.f.handles.Add(-1) == -discarded {
			p.f.dispose()
		}
		if err != nil {
			return fmt.Errorf("lsm: closing a table: %w", err)
		}
	}
	return nil
}

// metadata bounds what tables hold in memory, and their open files.
//
// The outline of a table that was read stays. Its filter and index are loaded while they fit,
// and give way only to outlines and to parts of a lower rank. So no read has to load what another
// one has pushed out. Files are closed by CLOCK, and opened again when they are needed.
//
// Readers ask a filter within the grace, without a pin; what does I/O, or stays
// long, pins. So a part is freed when the grace has passed after it was
// taken out, and the last pin is gone.
//
// The bounds hold for what is not pinned: with r reads at a time there may be r
// tables more, and maxGoing parts that wait for the grace.
type metadata struct {
	limit  int64 // bytes
	extra  int64 // bytes beyond limit, only for the filters of upper runs
	files  int
	grace  grace
	shared table.Shared
	// room is, from indexRank on, what the outlines and the parts up to that rank leave.
	room [fileRank]atomic.Int64
	// shares is, for each level of upper runs, how much of a filter is loaded.
	shares [indexRank]atomic.Int32

	opens, evictions atomic.Uint64

	mu struct {
		sync.Mutex
		parts    [fileRank + 1][]*part
		bytes    [fileRank + 1]int64
		upper    [indexRank]filterSizes // of the tables whose outlines are loaded
		outlines int64                  // their bytes
		hand     int                    // of the clock, among the files
		going    []*part                // taken out, waiting for the grace
	}
}

const (
	// maxGoing bounds the parts that were taken out and wait for the grace. Readers
	// that are in it are not waiting for anything but a processor.
	maxGoing = 4
	// largeReads bounds the reads of large blocks at one time, each of which takes their size.
	largeReads = 16
)

// fits reports whether a part of that rank and size is to be loaded.
func (m *metadata) fits(r rank, bytes int64) bool { return bytes <= m.room[r].Load() }

// add puts a part into its slot, unless that is taken. It evicts parts to make room, perhaps the
// new one, and returns those whose grace period has passed, for the caller to release. The caller
// must not be between grace.enter and leave.
func (m *metadata) add(p *part) (free []*part, ok bool) {
	m.mu.Lock()
	if !p.slot.CompareAndSwap(nil, p) {
		m.mu.Unlock()
		return nil, false
	}
	p.at = len(m.mu.parts[p.rank])
	m.mu.parts[p.rank] = append(m.mu.parts[p.rank], p)
	m.mu.bytes[p.rank] += p.bytes
	if p.rank == fileRank {
		m.closeFilesLocked(p)
	} else {
		m.trimLocked()
	}
	return m.unlock(), true
}

// addOutline is add for the outline of a table.
func (m *metadata) addOutline(f *tableFile, o *table.Outline) (free []*part) {
	m.mu.Lock()
	if f.outline.CompareAndSwap(nil, o) {
		f.outlineBytes = o.Bytes()
		m.mu.outlines += f.outlineBytes
		f.counted = f.filterRank()
		m.countFilterLocked(f.counted, o, 1)
		m.trimLocked()
	}
	return m.unlock()
}

// unlock releases mu once few enough parts wait for the grace, and gives those that have passed it.
func (m *metadata) unlock() (free []*part) {
	free = m.passedLocked()
	for len(m.mu.going) > maxGoing {
		m.mu.Unlock()
		runtime.Gosched()
		m.mu.Lock()
		free = append(free, m.passedLocked()...)
	}
	m.mu.Unlock()
	return free
}

// trimLocked takes out filters and indexes until the rest is within the limit, and sets room.
func (m *metadata) trimLocked() {
	left := max(m.limit+m.extra-m.mu.outlines, 0)
	for r := range fileRank {
		if r == indexRank {
			left = max(left-m.extra, 0)
		}
		if r < indexRank {
			left -= m.shareLocked(r, left)
			continue
		}
		for n := len(m.mu.parts[r]); n > 0 && m.mu.bytes[r] > left; n-- {
			m.evictLocked(m.mu.parts[r][n-1])
		}
		left -= m.mu.bytes[r]
		m.room[r].Store(left)
	}
}

// closeFilesLocked takes out files until the rest is within the bound; all but keep.
func (m *metadata) closeFilesLocked(keep *part) {
	for spared := 0; len(m.mu.parts[fileRank]) > max(m.files, 1); {
		ring := m.mu.parts[fileRank]
		m.mu.hand %= len(ring)
		if p := ring[m.mu.hand]; p == keep || (p.used.Swap(false) && spared < 2*len(ring)) {
			m.mu.hand++
			spared++
		} else {
			m.evictLocked(p)
		}
	}
}

func (m *metadata) evictLocked(p *part) {
	m.removeLocked(p)
	p.slot.Store(nil)
	p.gone = m.grace.now()
	m.mu.going = append(m.mu.going, p)
	m.evictions.Add(1)
}

func (m *metadata) removeLocked(p *part) {
	all := m.mu.parts[p.rank]
	last := all[len(all)-1]
	all[p.at], last.at = last, p.at
	all[len(all)-1] = nil
	m.mu.parts[p.rank] = all[:len(all)-1]
	m.mu.bytes[p.rank] -= p.bytes
}

// forget takes out all of a table that no version has any more, so that nobody can be in it
// without a pin. It gives the parts for the caller to release, also those that wait for the grace.
func (m *metadata) forget(f *tableFile) (free []*part) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, slot := range [...]*atomic.Pointer[part]{&f.file, &f.filter, &f.index} {
		if p := slot.Swap(nil); p != nil {
			m.removeLocked(p)
			free = append(free, p)
		}
	}
	if f.outlineBytes > 0 {
		m.countFilterLocked(f.counted, f.outline.Load(), -1)
	}
	m.mu.outlines -= f.outlineBytes
	f.outlineBytes = 0
	m.trimLocked()
	m.mu.going = slices.DeleteFunc(m.mu.going, func(p *part) bool {
		if p.f == f {
			free = append(free, p)
		}
		return p.f == f
	})
	return append(free, m.passedLocked()...)
}

// close gives what was taken out and not freed yet, when all readers have ended.
func (m *metadata) close() (free []*part) {
	m.mu.Lock()
	defer m.mu.Unlock()
	free = m.mu.going
	m.mu.going = nil
	return free
}

// held is what is counted now: bytes in memory, those of the outlines among them, and open files.
func (m *metadata) held() (bytes, outlines int64, files int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	bytes = m.mu.outlines
	files = len(m.mu.parts[fileRank])
	for _, n := range m.mu.bytes {
		bytes += n
	}
	for _, p := range m.mu.going {
		bytes += p.bytes
		if p.rank == fileRank {
			files++
		}
	}
	return bytes, m.mu.outlines, files
}

// passedLocked gives the parts that were taken out long enough ago.
func (m *metadata) passedLocked() (free []*part) {
	for len(m.mu.going) > 0 && m.grace.passed(m.mu.going[0].gone) {
		free = append(free, m.mu.going[0])
		m.mu.going[0] = nil
		m.mu.going = m.mu.going[1:]
	}
	return free
}

// An opened table can be read until it is released. It has pins of the file, and of the index if
// that is in memory.
type opened struct {
	table.Reader
	file, index *part
}

func (o *opened) release() error {
	_ = o.index.release() // only a file can fail
	return o.file.release()
}

// open opens the table. It loads the outline, and filter and index as far as they fit.
func (f *tableFile) open() (opened, error) { return f.openIn(int(f.ID % readSlots)) }

// openIn is open for a reader that has a slot.
func (f *tableFile) openIn(slot int) (o opened, err error) {
	grace := &f.t.metadata.grace
	in := grace.enter(slot)
	o.file, o.index = pinned(&f.file), pinned(&f.index)
	leave(in)
	if o.file == nil {
		o.file, err = f.openFile(slot)
	} else if !o.file.used.Load() {
		o.file.used.Store(true)
	}
	if err == nil && f.lacks() {
		err = f.load(o.file.file)
		if o.index == nil {
			in = grace.enter(slot)
			o.index = pinned(&f.index)
			leave(in)
		}
	}
	if err != nil {
		return opened{}, errors.Join(f.hurt(err), o.release())
	}
	var index *table.Index
	if o.index != nil {
		index = o.index.index
	}
	o.Reader = f.outline.Load().Reader(o.file.file, index)
	return o, nil
}

// openFile gives the table a descriptor, with a pin.
func (f *tableFile) openFile(slot int) (*part, error) {
	for {
		file, err := f.t.o.FS.Open(f.name())
		if err != nil {
			return nil, fmt.Errorf("lsm: opening a table: %w", err)
		}
		if p := f.adopt(file, 1); p != nil {
			return p, nil
		}
		if err := file.Close(); err != nil { // somebody else was faster
			return nil, err
		}
		in := f.t.metadata.grace.enter(slot)
		p := pinned(&f.file)
		leave(in)
		if p != nil {
			return p, nil
		}
	}
}

// adopt makes file the table's descriptor, with a number of pins, unless there is one:
// then it gives nil.
func (f *tableFile) adopt(file vfs.File, pins int64) *part {
	p := &part{file: file, rank: fileRank}
	f.handles.Add(1)
	if !f.keep(&f.file, p, pins) {
		f.handles.Add(-1)
		return nil
	}
	f.t.metadata.opens.Add(1)
	return p
}

// keep puts a part into its slot, unless that is taken.
func (f *tableFile) keep(slot *atomic.Pointer[part], p *part, pins int64) bool {
	p.f = f
	p.slot = slot
	p.pins.Store(1 + pins)
	free, ok := f.t.metadata.add(p)
	f.t.releaseAll(free...)
	return ok
}

func (f *tableFile) filterRank() rank {
	if f.Level == compaction.Bottom {
		return bottomRank
	}
	return rank(f.Level)
}

// lackedShares is how much of the filter is to be loaded now; 0 is none.
func (f *tableFile) lackedShares(o *table.Outline) int {
	if f.filter.Load() != nil {
		return 0
	}
	return f.t.metadata.filterShares(f.filterRank(), o)
}

func (f *tableFile) lacksIndex(o *table.Outline) bool {
	return f.index.Load() == nil && f.t.metadata.fits(indexRank, o.IndexBytes())
}

// lacks reports whether the outline is not in memory, or a part for which there is room.
func (f *tableFile) lacks() bool {
	o := f.outline.Load()
	return o == nil || f.lackedShares(o) > 0 || f.lacksIndex(o)
}

// leftOut is the size of the table's filter and index, as far as they are not in memory. A part that would fit
// counts too, since it may only fit in the place of another.
func (f *tableFile) leftOut() (bytes int64) {
	o := f.outline.Load()
	if o == nil {
		return 0
	}
	shares := 0
	if p := f.filter.Load(); p != nil {
		shares = p.shares
	}
	bytes = o.FilterBytes(table.WholeFilter) - o.FilterBytes(shares)
	if f.index.Load() == nil {
		bytes += o.IndexBytes()
	}
	return bytes
}

// load reads what the table lacks. Nobody waits for another's read: whoever finds no outline reads
// it, and goes on without filter and index while another caller loads those.
func (f *tableFile) load(file vfs.File) error {
	defer f.t.rebalance()
	if m := &f.t.metadata; f.outline.Load() == nil {
		o, err := table.ReadOutline(file, f.Meta, &m.shared)
		if err != nil {
			return err
		}
		f.t.releaseAll(m.addOutline(f, o)...)
	}
	if f.loading.Swap(true) {
		return nil
	}
	defer f.loading.Store(false)
	o := f.outline.Load()
	if shares := f.lackedShares(o); shares > 0 {
		filter, err := o.ReadFilter(file, shares)
		if err != nil {
			return err
		}
		f.keep(&f.filter, &part{filter: filter, rank: f.filterRank(), shares: shares, bytes: o.FilterBytes(shares)}, 0)
	}
	if f.lacksIndex(o) {
		index, err := o.ReadIndex(file)
		if err != nil {
			return err
		}
		f.keep(&f.index, &part{index: index, rank: indexRank, bytes: o.IndexBytes()}, 0)
	}
	return nil
}

// releaseAll gives up pins where nobody can be told of a failure.
func (t *Tree) releaseAll(all ...*part) {
	for _, p := range all {
		if err := p.release(); err != nil {
			t.o.Logger.Warn("lsm: a table stays open", "error", err)
		}
	}
}

// admits reports, from memory, whether the table may hold a record of the token.
// The caller is in the grace.
func (f *tableFile) admits(token uint64) bool {
	if !f.covers(token) {
		return false
	}
	p := f.filter.Load()
	return p == nil || worst.Filters || p.filter.MayContain(token)
}

// mayHold is admits for a caller that is not in the grace.
func (f *tableFile) mayHold(slot int, token uint64) bool {
	in := f.t.metadata.grace.enter(slot)
	defer leave(in)
	return f.admits(token)
}

// discarded is more than there can be handles.
const discarded = 1 << 32

// discard closes and disposes of a table that no version references. If an eviction
// still has the file open, the last closer disposes of it, because Windows cannot
// remove open files.
func (f *tableFile) discard() error {
	if invariants.Enabled {
		f.checkUnheld()
	}
	var err error
	for _, p := range f.t.metadata.forget(f) {
		err = errors.Join(err, p.release())
	}
	f.t.rebalance()
	if f.handles.Add(-discarded) == -discarded {
		f.dispose()
	}
	return err
}

// dispose deletes an obsolete file, or puts a damaged one aside. Nobody has it open.
func (f *tableFile) dispose() {
	switch {
	case f.aside.Load():
		f.t.putAside(f.name())
	case f.obsolete.Load():
		f.t.remove(f.name())
	}
}

// Where the filters of one level of upper runs do not all fit, each table keeps the same share of its
// filter. Half of each lets one get in ten through in vain; all of every second would let half.

// filterSizes are the bytes of some filters, for each number of shares.
type filterSizes [table.WholeFilter + 1]int64

// regrowShares is by how many shares a filter must be too short to be loaded again. With less, the
// coming and going of small runs would have the filters of large ones read again and again.
const regrowShares = 3

// countFilterLocked adds the filter of a table to those that want memory, or with a sign of -1 takes it out.
func (m *metadata) countFilterLocked(r rank, o *table.Outline, sign int64) {
	if r >= indexRank {
		return
	}
	for shares := range m.mu.upper[r] {
		m.mu.upper[r][shares] += sign * o.FilterBytes(shares)
	}
}

// filterShares is how much of a filter that is not in memory has room there.
func (m *metadata) filterShares(r rank, o *table.Outline) int {
	switch {
	case r < indexRank:
		return int(m.shares[r].Load())
	case m.fits(r, o.FilterBytes(table.WholeFilter)):
		return table.WholeFilter
	}
	return 0
}

// shareLocked divides room among the filters of one level, and gives how much of it they claim. It
// takes out filters that have too many shares or far too few; the next reader loads them again.
func (m *metadata) shareLocked(r rank, room int64) (claimed int64) {
	sizes := &m.mu.upper[r]
	shares := table.WholeFilter
	for shares > 0 && sizes[shares] > room {
		shares--
	}
	m.shares[r].Store(int32(shares))
	ample := sizes[table.WholeFilter]+sizes[regrowShares] <= room
	for i := len(m.mu.parts[r]) - 1; i >= 0 && m.mu.bytes[r] > room; i-- {
		if p := m.mu.parts[r][i]; p.shares > shares {
			m.evictLocked(p)
		}
	}
	for _, p := range m.mu.parts[r] {
		if p.shares <= shares-regrowShares || (p.shares < shares && ample) {
			m.evictLocked(p)
			break // the next one follows when this one is back, so gets never lack many
		}
	}
	return min(max(m.mu.bytes[r], sizes[shares]), room)
}

// rerank follows a change of the level of a table that is not in the tree yet. It returns as add does.
func (m *metadata) rerank(f *tableFile) (free []*part) {
	m.mu.Lock()
	if r := f.filterRank(); f.outlineBytes > 0 && r != f.counted {
		m.countFilterLocked(f.counted, f.outline.Load(), -1)
		m.countFilterLocked(r, f.outline.Load(), 1)
		f.counted = r
		if p := f.filter.Load(); p != nil {
			m.evictLocked(p)
		}
		m.trimLocked()
	}
	return m.unlock()
}

// A grace tracks RCU grace periods, after which memory used by lock-free readers can be
// freed (sleepable read-copy-update, McKenney 2006). Readers call enter, load and use a
// pointer, and call leave. To free memory, unpublish the pointer, call now, and wait
// until passed reports true for that moment.
//
// Invariant: readers do no I/O and do not wait between enter and leave.
type grace struct {
	flips atomic.Uint64 // their parity is the phase that readers enter
	slots [readSlots]graceSlot
}

type graceSlot struct {
	in [2]atomic.Int64 // readers by phase
	_  [112]byte
}

// enter begins a read-side critical section. Pass its result to leave.
func (g *grace) enter(slot int) *atomic.Int64 {
	in := &g.slots[slot].in[g.flips.Load()%2]
	in.Add(1)
	return in
}

func leave(in *atomic.Int64) { in.Add(-1) }

// now gives the present moment, for passed.
func (g *grace) now() uint64 { return g.flips.Load() }

// passed reports whether all readers that were active at the moment have left. It
// advances the phase if it can, and never blocks. It must not be called concurrently.
func (g *grace) passed(moment uint64) bool {
	// A flip needs the other phase empty. A reader that loaded the phase before
	// a flip and counted itself after it is met by the second flip at the latest;
	// one that counts itself later still loads its pointer later, too.
	for g.flips.Load() < moment+2 {
		other := (g.flips.Load() + 1) % 2
		for i := range g.slots {
			if g.slots[i].in[other].Load() != 0 {
				return false
			}
		}
		g.flips.Add(1)
	}
	return true
}
