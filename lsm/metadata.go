package lsm

import (
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
)

// An evictionRank is the priority of a filter or index in the metadata cache. Lower ranks save more disk reads per
// byte and get memory first. The ranks are fixed, because hashing spreads any workload evenly over the tables of a
// run.
//
// Bloom filters above the bottom level come first, since each saves two disk reads per get. Among them, level 0
// ranks first, then level 1 and so on, because smaller runs have smaller filters.
type evictionRank int

const (
	// indexRank is the eviction priority of table indexes. An index in memory saves one disk read for each Get that
	// finds its key.
	indexRank evictionRank = compaction.Bottom + iota
	// bottomRank is the eviction priority of bottom-level Bloom filters. These filters save a read only when a key
	// is absent.
	bottomRank
	// fileRank is the rank of open files, which are limited by count instead of size.
	fileRank
)

// A tableResource is an evictable resource of a table: its open file, its filter or its index. It is reference
// counted, with one reference for the table and one for each pin.
type tableResource struct {
	// Exactly one of file, filter and index is set.
	file   vfs.File
	filter *table.Filter
	index  *table.Index

	f           *tableFile
	slot        *atomic.Pointer[tableResource] // the field of f that points to this resource
	rank        evictionRank
	bytes       int64
	filterParts int // how many sixteenths of the filter are loaded
	pins        atomic.Int64
	used        atomic.Bool // the CLOCK reference bit of a file
	position    int         // index in metadataCache.mu.parts[rank]; guarded by metadataCache.mu
	retiredAt   uint64      // the RCU generation at eviction
}

// loadAndPin pins and returns the resource in slot, or returns nil. The caller must be in an RCU read section.
func loadAndPin(slot *atomic.Pointer[tableResource]) *tableResource {
	p := slot.Load()
	if p != nil {
		p.pins.Add(1)
	}
	return p
}

// release drops a reference. Dropping the last reference frees or closes the resource. p may be nil.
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
			return fmt.Errorf("lsm: closing a table: %w", base.Unwritable(err))
		}
	}
	return nil
}

// A metadataCache limits the memory of table indexes and filters, and the number of open table files.
//
// A table's top-level index stays in memory once it is read. Filters and full indexes are loaded only if they fit.
// To prevent thrashing, they give up their memory only to something more important: a top-level index, or a
// resource with a lower evictionRank. Files are closed by the CLOCK algorithm and reopened on demand.
//
// Readers query a filter inside an RCU read section, without pinning it. I/O and other long uses need a pin. An
// evicted resource is freed once a grace period has passed and its last pin is gone.
//
// The limits can be exceeded by one pinned table per concurrent read, and by maxRetired resources that wait for
// their grace period.
type metadataCache struct {
	limit int64 // memory limit in bytes
	// extra is memory beyond the limit that only Bloom filters above the bottom level may use.
	extra  int64
	files  int
	rcu    rcuState
	shared table.SharedReadState
	// available holds, for each eviction rank, how many more bytes may be loaded. Memory used by less important
	// ranks counts as available, since it can be evicted. Entries below indexRank are unused.
	available [fileRank]atomic.Int64
	// filterParts holds, for each level, the fraction of every Bloom filter that is kept in memory, in sixteenths.
	filterParts [indexRank]atomic.Int32

	opens, evictions atomic.Uint64

	mu struct {
		sync.Mutex
		parts [fileRank + 1][]*tableResource
		bytes [fileRank + 1]int64
		// upper holds the total filter size of each level above the bottom. It counts only tables whose top-level
		// index is loaded.
		upper         [indexRank]filterSizes
		topIndexBytes int64
		hand          int              // position of the CLOCK hand among the open files
		retired       []*tableResource // evicted, waiting for an RCU grace period
	}
}

const (
	// maxRetired limits the evicted resources that wait for an RCU grace period. The wait is short, since readers
	// never block in a read section.
	maxRetired = 4
	// maxLargeReads limits concurrent reads of large blocks, since each needs a buffer of the block's size.
	maxLargeReads = 16
)

// fits reports whether there is memory for a resource of the given rank and size.
func (m *metadataCache) fits(r evictionRank, bytes int64) bool { return bytes <= m.available[r].Load() }

// add installs p in its slot, unless the slot is occupied. It then evicts resources, possibly p itself, to stay
// within the limits. It returns the resources whose grace period has passed, which the caller must release. The
// caller must not be in an RCU read section.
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

// addTopIndex installs a table's top-level index. It returns evicted resources that the caller must release.
func (m *metadataCache) addTopIndex(f *tableFile, o *table.TopIndex) (free []*tableResource) {
	m.mu.Lock()
	if f.topIndex.CompareAndSwap(nil, o) {
		f.topIndexBytes = o.Bytes()
		m.mu.topIndexBytes += f.topIndexBytes
		f.countedRank = f.filterRank()
		m.adjustFilterSizeTotalLocked(f.countedRank, o, 1)
		m.evictToLimitLocked()
	}
	return m.unlockAndReclaim()
}

// unlockAndReclaim waits until at most maxRetired evicted resources remain, and unlocks m.mu. It returns the
// resources whose grace period has passed, which the caller must release.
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

// evictToLimitLocked evicts filters and indexes until the rest fit into the memory limit, and updates m.available.
func (m *metadataCache) evictToLimitLocked() {
	left := max(m.limit+m.extra-m.mu.topIndexBytes, 0)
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

// closeFilesLocked evicts open files other than keep until their number is within the limit.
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

// evictFile evicts the descriptor of f, if it has one. It returns evicted resources that the caller must release.
func (m *metadataCache) evictFile(f *tableFile) (free []*tableResource) {
	m.mu.Lock()
	if p := f.file.Load(); p != nil {
		m.evictLocked(p)
	}
	return m.unlockAndReclaim()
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
	all[p.position] = last
	last.position = p.position
	all[len(all)-1] = nil
	m.mu.parts[p.rank] = all[:len(all)-1]
	m.mu.bytes[p.rank] -= p.bytes
}

// removeTable removes all resources of f and returns them for the caller to release. No version refers to f any
// more, so its resources need no grace period.
func (m *metadataCache) removeTable(f *tableFile) (free []*tableResource) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, slot := range [...]*atomic.Pointer[tableResource]{&f.file, &f.filter, &f.index} {
		if p := slot.Swap(nil); p != nil {
			m.removeLocked(p)
			free = append(free, p)
		}
	}
	if f.topIndexBytes > 0 {
		m.adjustFilterSizeTotalLocked(f.countedRank, f.topIndex.Load(), -1)
	}
	m.mu.topIndexBytes -= f.topIndexBytes
	f.topIndexBytes = 0
	m.evictToLimitLocked()
	m.mu.retired = slices.DeleteFunc(m.mu.retired, func(p *tableResource) bool {
		if p.f == f {
			free = append(free, p)
		}
		return p.f == f
	})
	return append(free, m.takeReclaimableLocked()...)
}

// close returns the evicted resources that have not been freed yet. All readers must have finished.
func (m *metadataCache) close() (free []*tableResource) {
	m.mu.Lock()
	defer m.mu.Unlock()
	free = m.mu.retired
	m.mu.retired = nil
	return free
}

// usage returns the cache's total memory, the memory of the top-level indexes alone, and the number of open files.
func (m *metadataCache) usage() (bytes, topIndexBytes int64, files int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	bytes = m.mu.topIndexBytes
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
	return bytes, m.mu.topIndexBytes, files
}

// takeReclaimableLocked removes and returns the evicted resources whose grace period has passed.
func (m *metadataCache) takeReclaimableLocked() (free []*tableResource) {
	for len(m.mu.retired) > 0 && m.rcu.hasGracePeriodPassed(m.mu.retired[0].retiredAt) {
		free = append(free, m.mu.retired[0])
		m.mu.retired[0] = nil
		m.mu.retired = m.mu.retired[1:]
	}
	return free
}

// An openTable is a table reader that is valid until release. It pins the file, and the index if that is in memory.
type openTable struct {
	table.Reader
	file, index *tableResource
}

func (o *openTable) release() error {
	_ = o.index.release() // Freeing an index cannot fail.
	return o.file.release()
}

// open returns a reader for the table. It loads the top-level index, and the filter and full index if they fit in
// memory.
func (f *tableFile) open() (openTable, error) {
	return f.openUsingRCUShard(int(f.ID%readSlots), false)
}

// openUsingRCUShard is like open, but lets the caller choose a shard of the RCU reader counters, to avoid
// contention between cores. If readTail is set, the first load reads the table's end at once, which takes more bytes
// but less time.
func (f *tableFile) openUsingRCUShard(slot int, readTail bool) (o openTable, err error) {
	grace := &f.t.metadata.rcu
	in := grace.enter(slot)
	o.file = loadAndPin(&f.file)
	o.index = loadAndPin(&f.index)
	leaveRCU(in)
	if o.file == nil {
		o.file, err = f.openFile(slot)
	} else if !o.file.used.Load() {
		o.file.used.Store(true)
	}
	if err == nil && f.hasMetadataToLoad() {
		file := o.file.file
		if readTail && f.topIndex.Load() == nil {
			file = table.WithCachedTail(file, f.Meta)
		}
		err = f.loadMetadata(file)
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
	o.Reader = f.topIndex.Load().Reader(o.file.file, index)
	return o, nil
}

// openFile opens the table's file and returns it pinned.
func (f *tableFile) openFile(slot int) (*tableResource, error) {
	for {
		file, err := f.t.o.FS.Open(f.name())
		if err != nil {
			return nil, tableOpenError(err)
		}
		if p := f.cacheOpenFile(file, 1); p != nil {
			return p, nil
		}
		// Another goroutine opened the file first, so use its descriptor.
		_ = file.Close() // Nothing was written through this descriptor.
		in := f.t.metadata.rcu.enter(slot)
		p := loadAndPin(&f.file)
		leaveRCU(in)
		if p != nil {
			return p, nil
		}
	}
}

// tableOpenError describes a failure to open a table. Like a failed read, it says nothing about the table's data.
func tableOpenError(err error) error {
	if errors.Is(err, fs.ErrNotExist) || vfs.Lacking(err) {
		return fmt.Errorf("lsm: opening a table: %w", err)
	}
	return fmt.Errorf("%w: %w: %w", base.ErrUnreadable, base.ErrCannotOpen, err)
}

// cacheOpenFile installs file as the table's descriptor, with the given number of pins. It returns nil if the table
// already has a descriptor.
func (f *tableFile) cacheOpenFile(file vfs.File, pins int64) *tableResource {
	p := &tableResource{file: file, rank: fileRank}
	f.handles.Add(1)
	if !f.installResource(&f.file, p, pins) {
		f.handles.Add(-1)
		return nil
	}
	f.t.metadata.opens.Add(1)
	return p
}

// installResource stores p in slot and adds it to the metadata cache. It returns false if the slot is occupied.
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

// filterPartsToLoad returns how much of the table's Bloom filter to load now, in sixteenths. It returns 0 if the
// filter is already loaded or there is no memory for it.
func (f *tableFile) filterPartsToLoad(o *table.TopIndex) int {
	if f.filter.Load() != nil {
		return 0
	}
	return f.t.metadata.filterPartsThatFit(f.filterRank(), o)
}

func (f *tableFile) shouldLoadIndex(o *table.TopIndex) bool {
	return f.index.Load() == nil && f.t.metadata.fits(indexRank, o.IndexBytes())
}

// hasMetadataToLoad reports whether any of the table's metadata should be read from disk. The top-level index is
// always needed. The filter and full index are loaded only if they fit in memory.
func (f *tableFile) hasMetadataToLoad() bool {
	o := f.topIndex.Load()
	return o == nil || f.filterPartsToLoad(o) > 0 || f.shouldLoadIndex(o)
}

// uncachedMetadataBytes returns how many bytes of the table's filter and index are only on disk, whether or not there is
// memory to load them.
func (f *tableFile) uncachedMetadataBytes() (bytes int64) {
	o := f.topIndex.Load()
	if o == nil {
		return 0
	}
	parts := 0
	if p := f.filter.Load(); p != nil {
		parts = p.filterParts
	}
	bytes = o.FilterBytes(table.FilterParts) - o.FilterBytes(parts)
	if f.index.Load() == nil {
		bytes += o.IndexBytes()
	}
	return bytes
}

// loadMetadata reads the table's missing metadata. Concurrent callers never wait for each other. Each reads the
// top-level index if it is missing, but only one loads the filter and the full index.
func (f *tableFile) loadMetadata(file vfs.File) error {
	defer f.t.resizeCache()
	if m := &f.t.metadata; f.topIndex.Load() == nil {
		o, err := table.ReadTopIndex(file, f.Meta, &m.shared)
		if err != nil {
			return err
		}
		f.t.releaseResources(m.addTopIndex(f, o)...)
	}
	if f.loading.Swap(true) {
		return nil
	}
	defer f.loading.Store(false)
	o := f.topIndex.Load()
	if parts := f.filterPartsToLoad(o); parts > 0 {
		filter, err := o.ReadFilter(file, parts)
		if err != nil {
			return err
		}
		f.installResource(&f.filter, &tableResource{filter: filter, rank: f.filterRank(), filterParts: parts, bytes: o.FilterBytes(parts)}, 0)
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

// releaseResources unpins the resources and logs any errors.
func (t *Tree) releaseResources(all ...*tableResource) {
	for _, p := range all {
		if err := p.release(); err != nil {
			t.o.Logger.Warn("lsm: cannot close a table", "error", err)
		}
	}
}

// mayContainUnderRCULock reports, without I/O, whether the table may contain token. The caller must be in an RCU read
// section.
func (f *tableFile) mayContainUnderRCULock(token uint64) bool {
	if !f.covers(token) {
		return false
	}
	p := f.filter.Load()
	return p == nil || worst.Filters || p.filter.MayContain(token)
}

// mayContain reports, without I/O, whether the table may contain token.
func (f *tableFile) mayContain(slot int, token uint64) bool {
	in := f.t.metadata.rcu.enter(slot)
	defer leaveRCU(in)
	return f.mayContainUnderRCULock(token)
}

// discardedBias is subtracted from tableFile.handles to mark a table as discarded. It exceeds any real number of
// handles.
const discardedBias = 1 << 32

// discard frees a table that no version references, and removes its file if it is obsolete. If the file is still
// open, the last closer removes it, because Windows cannot remove open files.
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

// removeOrQuarantine deletes the table's file if it is obsolete, or quarantines it if it is corrupt. The file must
// be closed.
func (f *tableFile) removeOrQuarantine() {
	switch {
	case f.quarantined.Load():
		f.t.quarantineFile(f.name())
	case f.obsolete.Load():
		f.t.removeOrRetryLater(f.name())
	}
}

// If the Bloom filters of an upper level do not all fit in memory, each table loads the same number of parts
// (sixteenths) of its filter. Loading half of every filter yields about 10 % false positives, whereas loading every
// second filter would yield 50 %.

// filterSizes gives the memory needed to load a set of Bloom filters in part. Element i is their total size if i
// sixteenths of each filter are loaded.
type filterSizes [table.FilterParts + 1]int64

// A partly loaded Bloom filter is reloaded when there is memory to enlarge it by minFilterRegrowth sixteenths of
// its full size. With a lower threshold, large filters would be reread whenever small tables come and go.
const minFilterRegrowth = 3

// adjustFilterSizeTotalLocked adds a table's Bloom filter size to the total of its level, or subtracts it if sign
// is -1.
func (m *metadataCache) adjustFilterSizeTotalLocked(r evictionRank, o *table.TopIndex, sign int64) {
	if r >= indexRank {
		return
	}
	for parts := range m.mu.upper[r] {
		m.mu.upper[r][parts] += sign * o.FilterBytes(parts)
	}
}

// filterPartsThatFit returns how many sixteenths of an unloaded Bloom filter fit in memory.
func (m *metadataCache) filterPartsThatFit(r evictionRank, o *table.TopIndex) int {
	switch {
	case r < indexRank:
		return int(m.filterParts[r].Load())
	case m.fits(r, o.FilterBytes(table.FilterParts)):
		return table.FilterParts
	}
	return 0
}

// divideFilterMemoryLocked fits the Bloom filters of one level into availableBytes by choosing what fraction of
// each filter to keep in memory. It returns the memory that the level takes. Filters loaded with a larger or a much
// smaller fraction may be evicted, so that the next reader reloads them at the right size.
func (m *metadataCache) divideFilterMemoryLocked(r evictionRank, availableBytes int64) (claimed int64) {
	sizes := &m.mu.upper[r]
	parts := table.FilterParts
	for parts > 0 && sizes[parts] > availableBytes {
		parts--
	}
	m.filterParts[r].Store(int32(parts))
	ample := sizes[table.FilterParts]+sizes[minFilterRegrowth] <= availableBytes
	for i := len(m.mu.parts[r]) - 1; i >= 0 && m.mu.bytes[r] > availableBytes; i-- {
		if p := m.mu.parts[r][i]; p.filterParts > parts {
			m.evictLocked(p)
		}
	}
	for _, p := range m.mu.parts[r] {
		if p.filterParts <= parts-minFilterRegrowth || (p.filterParts < parts && ample) {
			m.evictLocked(p)
			// The next reader reloads the evicted Bloom filter at a larger size. Reads of its table are slower
			// until then, so enlarge only one filter at a time.
			break
		}
	}
	return min(max(m.mu.bytes[r], sizes[parts]), availableBytes)
}

// updateFilterEvictionRank is called once an ingested table has its final level, and counts the table's Bloom filter
// against that level's memory. It returns evicted resources that the caller must release.
func (m *metadataCache) updateFilterEvictionRank(f *tableFile) (free []*tableResource) {
	m.mu.Lock()
	if r := f.filterRank(); f.topIndexBytes > 0 && r != f.countedRank {
		m.adjustFilterSizeTotalLocked(f.countedRank, f.topIndex.Load(), -1)
		m.adjustFilterSizeTotalLocked(r, f.topIndex.Load(), 1)
		f.countedRank = r
		if p := f.filter.Load(); p != nil {
			m.evictLocked(p)
		}
		m.evictToLimitLocked()
	}
	return m.unlockAndReclaim()
}

// An rcuState tracks RCU grace periods, after which memory used by lock-free readers can be freed (sleepable
// read-copy-update, McKenney 2006). Readers call enter, load and use a pointer, and call leaveRCU. To free memory,
// unpublish the pointer, call generation, and wait until hasGracePeriodPassed reports true for that generation.
//
// Invariant: readers do no I/O and do not block between enter and leaveRCU.
type rcuState struct {
	// Readers register in one of two sets of counters, so that the other set can drain. flips counts the switches
	// between the sets, and flips%2 is the current set, or phase.
	flips atomic.Uint64
	slots [readSlots]rcuReaderCounts
}

type rcuReaderCounts struct {
	in [2]atomic.Int64 // number of active readers in each phase
	_  [112]byte
}

// enter begins a read-side critical section. Pass its result to leaveRCU.
func (g *rcuState) enter(slot int) *atomic.Int64 {
	in := &g.slots[slot].in[g.flips.Load()%2]
	in.Add(1)
	return in
}

func leaveRCU(in *atomic.Int64) { in.Add(-1) }

// generation returns the current generation, to be passed to hasGracePeriodPassed later.
func (g *rcuState) generation() uint64 { return g.flips.Load() }

// hasGracePeriodPassed reports whether all readers that were active in the given generation have left. It advances
// the phase if it can, and never blocks. It must not be called concurrently.
func (g *rcuState) hasGracePeriodPassed(generation uint64) bool {
	// Active readers are counted in two sets of counters, and new readers use the current set. Switch sets whenever
	// the other set is zero. After two switches, both sets have been seen empty.
	//
	// One switch is not enough, because a reader can choose a set, stall during a switch, and then increment the
	// set that is no longer current. A reader that increments after the check is harmless: it can no longer load
	// the pointer to be freed.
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
