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

// A evictionRank says which parts of tables keep their memory when there is not enough: the lower ones.
// Tokens are hashes, so all tables of a run are read equally often, and what a part saves for each
// of its bytes is known beforehand. The filter of an upper run has its level as its rank: it saves
// two reads of every get, and the smaller the run, the fewer bytes that takes.
type evictionRank int

const (
	// indexRank is that of all indexes. They save one read of a get that finds its key.
	indexRank evictionRank = compaction.Bottom + iota
	// bottomRank is that of the filters of bottoms, which help only when a key is absent.
	bottomRank
	// fileRank stands for the descriptors, which are bounded by their number.
	fileRank
)

// A tableResource is what a table may have or do without: its open file, its filter or its index. It has a
// count of those who need it: one for being the table's current one, one for each pin.
type tableResource struct {
	file   vfs.File // one of these three
	filter *table.Filter
	index  *table.Index

	f         *tableFile
	slot      *atomic.Pointer[tableResource] // where f has it
	rank      evictionRank
	bytes     int64
	shares    int // of a filter: see filterShares
	pins      atomic.Int64
	used      atomic.Bool // a file, since the clock's hand was here
	position  int         // its place among those of its rank; guarded by metadata.mu
	retiredAt uint64      // the moment of grace when it was taken out
}

// loadAndPin gives the part in a slot with a pin, or nil. The caller is in the grace.
func loadAndPin(slot *atomic.Pointer[tableResource]) *tableResource {
	p := slot.Load()
	if p != nil {
		p.pins.Add(1)
	}
	return p
}

// release gives up a pin. The last one frees or closes the part. p may be nil.
func (p *tableResource) release() error {
	switch {
	case p == nil || p.pins.Add(-1) > 0:
	case p.filter != nil:
		p.filter.Free()
	case p.index != nil:
		p.index.Free()
	default:
		err := p.file.Close()
		if p.f.handles.Add(-1) == -discardedBias {
			p.f.removeOrQuarantine()
		}
		if err != nil {
			return fmt.Errorf("lsm: closing a table: %w", err)
		}
	}
	return nil
}

// metadataCache bounds what tables hold in memory, and their open files.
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
// tables more, and maxRetired parts that wait for the grace.
type metadataCache struct {
	limit  int64 // bytes
	extra  int64 // bytes beyond limit, only for the filters of upper runs
	files  int
	rcu    rcuState
	shared table.Shared
	// available is, from indexRank on, what the outlines and the parts up to that rank leave.
	available [fileRank]atomic.Int64
	// shares is, for each level of upper runs, how much of a filter is loaded.
	shares [indexRank]atomic.Int32

	opens, evictions atomic.Uint64

	mu struct {
		sync.Mutex
		parts    [fileRank + 1][]*tableResource
		bytes    [fileRank + 1]int64
		upper    [indexRank]filterSizes // of the tables whose outlines are loaded
		outlines int64                  // their bytes
		hand     int                    // of the clock, among the files
		retired  []*tableResource       // taken out, waiting for the grace
	}
}

const (
	// maxRetired bounds the parts that were taken out and wait for the grace. Readers
	// that are in it are not waiting for anything but a processor.
	maxRetired = 4
	// maxLargeReads bounds the reads of large blocks at one time, each of which takes their size.
	maxLargeReads = 16
)

// fits reports whether a part of that rank and size is to be loaded.
func (m *metadataCache) fits(r evictionRank, bytes int64) bool { return bytes <= m.available[r].Load() }

// add puts a part into its slot, unless that is taken. It evicts parts to make room, perhaps the
// new one, and returns those whose grace period has passed, for the caller to release. The caller
// must not be between grace.enter and leave.
func (m *metadataCache) add(p *tableResource) (free []*tableResource, ok bool) {
	m.mu.Lock()
	if !p.slot.CompareAndSwap(nil, p) {
		m.mu.Unlock()
		return nil, false
	}
	p.position = len(m.mu.parts[p.rank])
	m.mu.parts[p.rank] = append(m.mu.parts[p.rank], p)
	m.mu.bytes[p.rank] += p.bytes
	if p.rank == fileRank {
		m.closeFilesLocked(p)
	} else {
		m.evictToLimitLocked()
	}
	return m.unlockAndReclaim(), true
}

// addOutline is add for the outline of a table.
func (m *metadataCache) addOutline(f *tableFile, o *table.Outline) (free []*tableResource) {
	m.mu.Lock()
	if f.outline.CompareAndSwap(nil, o) {
		f.outlineBytes = o.Bytes()
		m.mu.outlines += f.outlineBytes
		f.countedRank = f.filterRank()
		m.countFilterLocked(f.countedRank, o, 1)
		m.evictToLimitLocked()
	}
	return m.unlockAndReclaim()
}

// unlockAndReclaim releases mu once few enough parts wait for the grace, and gives those that have passed it.
func (m *metadataCache) unlockAndReclaim() (free []*tableResource) {
	free = m.takeReclaimableLocked()
	for len(m.mu.retired) > maxRetired {
		m.mu.Unlock()
		runtime.Gosched()
		m.mu.Lock()
		free = append(free, m.takeReclaimableLocked()...)
	}
	m.mu.Unlock()
	return free
}

// evictToLimitLocked takes out filters and indexes until the rest is within the limit, and sets room.
func (m *metadataCache) evictToLimitLocked() {
	left := max(m.limit+m.extra-m.mu.outlines, 0)
	for r := range fileRank {
		if r == indexRank {
			left = max(left-m.extra, 0)
		}
		if r < indexRank {
			left -= m.divideFilterMemoryLocked(r, left)
			continue
		}
		for n := len(m.mu.parts[r]); n > 0 && m.mu.bytes[r] > left; n-- {
			m.evictLocked(m.mu.parts[r][n-1])
		}
		left -= m.mu.bytes[r]
		m.available[r].Store(left)
	}
}

// closeFilesLocked takes out files until the rest is within the bound; all but keep.
func (m *metadataCache) closeFilesLocked(keep *tableResource) {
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

func (m *metadataCache) evictLocked(p *tableResource) {
	m.removeLocked(p)
	p.slot.Store(nil)
	p.retiredAt = m.rcu.generation()
	m.mu.retired = append(m.mu.retired, p)
	m.evictions.Add(1)
}

func (m *metadataCache) removeLocked(p *tableResource) {
	all := m.mu.parts[p.rank]
	last := all[len(all)-1]
	all[p.position], last.position = last, p.position
	all[len(all)-1] = nil
	m.mu.parts[p.rank] = all[:len(all)-1]
	m.mu.bytes[p.rank] -= p.bytes
}

// removeTable takes out all of a table that no version has any more, so that nobody can be in it
// without a pin. It gives the parts for the caller to release, also those that wait for the grace.
func (m *metadataCache) removeTable(f *tableFile) (free []*tableResource) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, slot := range [...]*atomic.Pointer[tableResource]{&f.file, &f.filter, &f.index} {
		if p := slot.Swap(nil); p != nil {
			m.removeLocked(p)
			free = append(free, p)
		}
	}
	if f.outlineBytes > 0 {
		m.countFilterLocked(f.countedRank, f.outline.Load(), -1)
	}
	m.mu.outlines -= f.outlineBytes
	f.outlineBytes = 0
	m.evictToLimitLocked()
	m.mu.retired = slices.DeleteFunc(m.mu.retired, func(p *tableResource) bool {
		if p.f == f {
			free = append(free, p)
		}
		return p.f == f
	})
	return append(free, m.takeReclaimableLocked()...)
}

// close gives what was taken out and not freed yet, when all readers have ended.
func (m *metadataCache) close() (free []*tableResource) {
	m.mu.Lock()
	defer m.mu.Unlock()
	free = m.mu.retired
	m.mu.retired = nil
	return free
}

// usage is what is counted now: bytes in memory, those of the outlines among them, and open files.
func (m *metadataCache) usage() (bytes, outlines int64, files int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	bytes = m.mu.outlines
	files = len(m.mu.parts[fileRank])
	for _, n := range m.mu.bytes {
		bytes += n
	}
	for _, p := range m.mu.retired {
		bytes += p.bytes
		if p.rank == fileRank {
			files++
		}
	}
	return bytes, m.mu.outlines, files
}

// takeReclaimableLocked gives the parts that were taken out long enough ago.
func (m *metadataCache) takeReclaimableLocked() (free []*tableResource) {
	for len(m.mu.retired) > 0 && m.rcu.hasGracePeriodPassed(m.mu.retired[0].retiredAt) {
		free = append(free, m.mu.retired[0])
		m.mu.retired[0] = nil
		m.mu.retired = m.mu.retired[1:]
	}
	return free
}

// An openTable table can be read until it is released. It has pins of the file, and of the index if
// that is in memory.
type openTable struct {
	table.Reader
	file, index *tableResource
}

func (o *openTable) release() error {
	_ = o.index.release() // only a file can fail
	return o.file.release()
}

// open opens the table. It loads the outline, and filter and index as far as they fit.
func (f *tableFile) open() (openTable, error) { return f.openWithSlot(int(f.ID % readSlots)) }

// openWithSlot is open for a reader that has a slot.
func (f *tableFile) openWithSlot(slot int) (o openTable, err error) {
	grace := &f.t.metadata.rcu
	in := grace.enter(slot)
	o.file, o.index = loadAndPin(&f.file), loadAndPin(&f.index)
	leaveRCU(in)
	if o.file == nil {
		o.file, err = f.openFile(slot)
	} else if !o.file.used.Load() {
		o.file.used.Store(true)
	}
	if err == nil && f.hasMetadataToLoad() {
		err = f.loadMetadata(o.file.file)
		if o.index == nil {
			in = grace.enter(slot)
			o.index = loadAndPin(&f.index)
			leaveRCU(in)
		}
	}
	if err != nil {
		return openTable{}, errors.Join(f.noteReadError(err), o.release())
	}
	var index *table.Index
	if o.index != nil {
		index = o.index.index
	}
	o.Reader = f.outline.Load().Reader(o.file.file, index)
	return o, nil
}

// openFile gives the table a descriptor, with a pin.
func (f *tableFile) openFile(slot int) (*tableResource, error) {
	for {
		file, err := f.t.o.FS.Open(f.name())
		if err != nil {
			return nil, fmt.Errorf("lsm: opening a table: %w", err)
		}
		if p := f.adoptFile(file, 1); p != nil {
			return p, nil
		}
		if err := file.Close(); err != nil { // somebody else was faster
			return nil, err
		}
		in := f.t.metadata.rcu.enter(slot)
		p := loadAndPin(&f.file)
		leaveRCU(in)
		if p != nil {
			return p, nil
		}
	}
}

// adoptFile makes file the table's descriptor, with a number of pins, unless there is one:
// then it gives nil.
func (f *tableFile) adoptFile(file vfs.File, pins int64) *tableResource {
	p := &tableResource{file: file, rank: fileRank}
	f.handles.Add(1)
	if !f.installResource(&f.file, p, pins) {
		f.handles.Add(-1)
		return nil
	}
	f.t.metadata.opens.Add(1)
	return p
}

// installResource puts a part into its slot, unless that is taken.
func (f *tableFile) installResource(slot *atomic.Pointer[tableResource], p *tableResource, pins int64) bool {
	p.f = f
	p.slot = slot
	p.pins.Store(1 + pins)
	free, ok := f.t.metadata.add(p)
	f.t.releaseResources(free...)
	return ok
}

func (f *tableFile) filterRank() evictionRank {
	if f.Level == compaction.Bottom {
		return bottomRank
	}
	return evictionRank(f.Level)
}

// filterSharesToLoad is how much of the filter is to be loaded now; 0 is none.
func (f *tableFile) filterSharesToLoad(o *table.Outline) int {
	if f.filter.Load() != nil {
		return 0
	}
	return f.t.metadata.filterShares(f.filterRank(), o)
}

func (f *tableFile) shouldLoadIndex(o *table.Outline) bool {
	return f.index.Load() == nil && f.t.metadata.fits(indexRank, o.IndexBytes())
}

// hasMetadataToLoad reports whether the outline is not in memory, or a part for which there is room.
func (f *tableFile) hasMetadataToLoad() bool {
	o := f.outline.Load()
	return o == nil || f.filterSharesToLoad(o) > 0 || f.shouldLoadIndex(o)
}

// unloadedBytes is the size of the table's filter and index, as far as they are not in memory. A part that would fit
// counts too, since it may only fit in the place of another.
func (f *tableFile) unloadedBytes() (bytes int64) {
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

// loadMetadata reads what the table lacks. Nobody waits for another's read: whoever finds no outline reads
// it, and goes on without filter and index while another caller loads those.
func (f *tableFile) loadMetadata(file vfs.File) error {
	defer f.t.resizeCache()
	if m := &f.t.metadata; f.outline.Load() == nil {
		o, err := table.ReadOutline(file, f.Meta, &m.shared)
		if err != nil {
			return err
		}
		f.t.releaseResources(m.addOutline(f, o)...)
	}
	if f.loading.Swap(true) {
		return nil
	}
	defer f.loading.Store(false)
	o := f.outline.Load()
	if shares := f.filterSharesToLoad(o); shares > 0 {
		filter, err := o.ReadFilter(file, shares)
		if err != nil {
			return err
		}
		f.installResource(&f.filter, &tableResource{filter: filter, rank: f.filterRank(), shares: shares, bytes: o.FilterBytes(shares)}, 0)
	}
	if f.shouldLoadIndex(o) {
		index, err := o.ReadIndex(file)
		if err != nil {
			return err
		}
		f.installResource(&f.index, &tableResource{index: index, rank: indexRank, bytes: o.IndexBytes()}, 0)
	}
	return nil
}

// releaseResources gives up pins where nobody can be told of a failure.
func (t *Tree) releaseResources(all ...*tableResource) {
	for _, p := range all {
		if err := p.release(); err != nil {
			t.o.Logger.Warn("lsm: a table stays open", "error", err)
		}
	}
}

// mayContainInRCU reports, from memory, whether the table may hold a record of the token.
// The caller is in the grace.
func (f *tableFile) mayContainInRCU(token uint64) bool {
	if !f.covers(token) {
		return false
	}
	p := f.filter.Load()
	return p == nil || worst.Filters || p.filter.MayContain(token)
}

// mayContain is admits for a caller that is not in the grace.
func (f *tableFile) mayContain(slot int, token uint64) bool {
	in := f.t.metadata.rcu.enter(slot)
	defer leaveRCU(in)
	return f.mayContainInRCU(token)
}

// discardedBias is more than there can be handles.
const discardedBias = 1 << 32

// discard closes and disposes of a table that no version references. If an eviction
// still has the file open, the last closer disposes of it, because Windows cannot
// remove open files.
func (f *tableFile) discard() error {
	if invariants.Enabled {
		f.checkUnreferenced()
	}
	var err error
	for _, p := range f.t.metadata.removeTable(f) {
		err = errors.Join(err, p.release())
	}
	f.t.resizeCache()
	if f.handles.Add(-discardedBias) == -discardedBias {
		f.removeOrQuarantine()
	}
	return err
}

// removeOrQuarantine deletes an obsolete file, or puts a damaged one aside. Nobody has it open.
func (f *tableFile) removeOrQuarantine() {
	switch {
	case f.quarantined.Load():
		f.t.quarantineFile(f.name())
	case f.obsolete.Load():
		f.t.removeOrRetryLater(f.name())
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
func (m *metadataCache) countFilterLocked(r evictionRank, o *table.Outline, sign int64) {
	if r >= indexRank {
		return
	}
	for shares := range m.mu.upper[r] {
		m.mu.upper[r][shares] += sign * o.FilterBytes(shares)
	}
}

// filterShares is how much of a filter that is not in memory has room there.
func (m *metadataCache) filterShares(r evictionRank, o *table.Outline) int {
	switch {
	case r < indexRank:
		return int(m.shares[r].Load())
	case m.fits(r, o.FilterBytes(table.WholeFilter)):
		return table.WholeFilter
	}
	return 0
}

// divideFilterMemoryLocked divides room among the filters of one level, and gives how much of it they claim. It
// takes out filters that have too many shares or far too few; the next reader loads them again.
func (m *metadataCache) divideFilterMemoryLocked(r evictionRank, available int64) (claimed int64) {
	sizes := &m.mu.upper[r]
	shares := table.WholeFilter
	for shares > 0 && sizes[shares] > available {
		shares--
	}
	m.shares[r].Store(int32(shares))
	ample := sizes[table.WholeFilter]+sizes[regrowShares] <= available
	for i := len(m.mu.parts[r]) - 1; i >= 0 && m.mu.bytes[r] > available; i-- {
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
	return min(max(m.mu.bytes[r], sizes[shares]), available)
}

// updateFilterRank follows a change of the level of a table that is not in the tree yet. It returns as add does.
func (m *metadataCache) updateFilterRank(f *tableFile) (free []*tableResource) {
	m.mu.Lock()
	if r := f.filterRank(); f.outlineBytes > 0 && r != f.countedRank {
		m.countFilterLocked(f.countedRank, f.outline.Load(), -1)
		m.countFilterLocked(r, f.outline.Load(), 1)
		f.countedRank = r
		if p := f.filter.Load(); p != nil {
			m.evictLocked(p)
		}
		m.evictToLimitLocked()
	}
	return m.unlockAndReclaim()
}

// A rcuState tracks RCU grace periods, after which memory used by lock-free readers can be
// freed (sleepable read-copy-update, McKenney 2006). Readers call enter, load and use a
// pointer, and call leave. To free memory, unpublish the pointer, call now, and wait
// until passed reports true for that moment.
//
// Invariant: readers do no I/O and do not wait between enter and leave.
type rcuState struct {
	flips atomic.Uint64 // their parity is the phase that readers enter
	slots [readSlots]rcuSlot
}

type rcuSlot struct {
	in [2]atomic.Int64 // readers by phase
	_  [112]byte
}

// enter begins a read-side critical section. Pass its result to leave.
func (g *rcuState) enter(slot int) *atomic.Int64 {
	in := &g.slots[slot].in[g.flips.Load()%2]
	in.Add(1)
	return in
}

func leaveRCU(in *atomic.Int64) { in.Add(-1) }

// generation gives the present moment, for passed.
func (g *rcuState) generation() uint64 { return g.flips.Load() }

// hasGracePeriodPassed reports whether all readers that were active at the moment have left. It
// advances the phase if it can, and never blocks. It must not be called concurrently.
func (g *rcuState) hasGracePeriodPassed(generation uint64) bool {
	// A flip needs the other phase empty. A reader that loaded the phase before
	// a flip and counted itself after it is met by the second flip at the latest;
	// one that counts itself later still loads its pointer later, too.
	for g.flips.Load() < generation+2 {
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
