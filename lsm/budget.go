package lsm

import (
	"cmp"
	"fmt"
	"math"
	"runtime/debug"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

// This file is the only place that divides the memory budget, M = Options.MemoryBytes. There are four shares:
//
//	memtables  MaxMemtables x MemtableBytes     active and immutable memtables, and their memory pool
//	log        2 x LogBufferBytes               one half is filled while the other is written
//	work       MemtableBytes/2 + M/16 <= 32 MiB sorting for a flush; tokens and buffers of flush and compaction; the Go heap
//	tables     the rest                         indexes and filters of tables, and the record cache
//
// Unset options are derived from M. MemtableBytes is M/4/MaxMemtables, up to 64 MiB. LogBufferBytes is M/64, up to
// 8 MiB. Both are at least 64 KiB. CacheBytes is the "tables" share.
//
// If M itself is unset, it becomes the sum of the shares, with CacheBytes as the "tables" share. Unset options then
// have their defaults, or are derived from DefaultMemory if the process has too little memory for the defaults.
//
// Within the "tables" share, indexes and filters have priority, since each saves reads for all records of its
// table. They may use 3/4 of the share, and the filters of upper runs, which save the most reads, up to 15/16. The
// record cache gets the rest and shrinks when they need more. Without a cache, they may use the whole share.
//
// The process uses a few MiB beyond the budget: for the Go runtime, for flushed memtables that a reader still
// holds, and for pinned tables (see metadataCache).
const (
	// allocsPerMemtable is the number of pooled allocations that make up a full memtable.
	allocsPerMemtable = 16
	minMemoryBytes    = 512 << 10
	minLogBuffer      = 64 << 10
	maxWorkBytes      = 32 << 20
	// The memtables get 1/memtableDivisor of the memory budget.
	memtableDivisor = 4
	// Each half of the WAL buffer gets 1/logBufferDivisor of the memory budget.
	logBufferDivisor = 64
	// Working memory for flushes and compactions gets 1/workMemoryDivisor of the memory budget.
	workMemoryDivisor = 16
	// The record cache shares its memory with table indexes and filters, and normally keeps at least
	// 1/normalCacheDivisor of it.
	normalCacheDivisor = 4
	// The record cache always keeps 1/minCacheDivisor of the memory that it shares with table indexes and filters.
	minCacheDivisor = 16
	metadataNoCache = 64 << 20

	// defaultMemoryBytes is the total memory used with default options.
	defaultMemoryBytes = defaultMaxMemtables*defaultMemtableBytes + defaultMemtableBytes/2 +
		2*defaultLogBuffer + maxWorkBytes + defaultCacheBytes
)

// divideMemoryBudget fills in the unset memory options. If MemoryBytes is unset, the defaults are scaled down to
// fit into the available bytes.
func (o *Options) divideMemoryBudget(availableBytes int64) error {
	o.MaxMemtables = cmp.Or(o.MaxMemtables, defaultMaxMemtables)
	m := o.MemoryBytes
	if m != 0 && m < minMemoryBytes {
		return fmt.Errorf("%w: MemoryBytes is %d, set at least %d", ErrInvalid, m, minMemoryBytes)
	}
	if m != 0 || availableBytes >= defaultMemoryBytes {
		availableBytes = m
	}
	if o.MemtableBytes == 0 {
		o.MemtableBytes = defaultMemtableBytes
		if availableBytes != 0 {
			o.MemtableBytes = min(max(availableBytes/memtableDivisor/int64(max(o.MaxMemtables, 1)), minMemtableBytes), defaultMemtableBytes)
		}
	}
	if o.LogBufferBytes == 0 {
		o.LogBufferBytes = defaultLogBuffer
		if availableBytes != 0 {
			o.LogBufferBytes = int(min(max(availableBytes/logBufferDivisor, minLogBuffer), defaultLogBuffer))
		}
	}
	others := int64(o.MaxMemtables)*o.MemtableBytes + 2*int64(o.LogBufferBytes) + o.MemtableBytes/2
	if m == 0 {
		tables := int64(defaultCacheBytes)
		work := int64(maxWorkBytes)
		if availableBytes != 0 {
			work = min(availableBytes/workMemoryDivisor, work)
			tables = min(max(availableBytes-others-work, availableBytes/4), tables)
		}
		switch {
		case o.CacheBytes == 0:
			o.CacheBytes = tables
			o.tableMemory = tables
		case o.CacheBytes < 0:
			o.tableMemory = min(metadataNoCache, tables)
		default:
			o.tableMemory = o.CacheBytes
		}
		o.MemoryBytes = others + work + o.tableMemory
	} else {
		others += min(m/workMemoryDivisor, maxWorkBytes)
		o.tableMemory = m - others
		if o.tableMemory < max(o.CacheBytes, 1) {
			return fmt.Errorf("%w: MemoryBytes is %d, but %d memtables of %d, a log buffer of %d, a cache of %d and buffers need %d",
				ErrInvalid, m, o.MaxMemtables, o.MemtableBytes, o.LogBufferBytes, max(o.CacheBytes, 0), others+max(o.CacheBytes, 1))
		}
		o.CacheBytes = cmp.Or(o.CacheBytes, o.tableMemory)
	}
	o.metadataBytes = o.tableMemory
	if o.CacheBytes > 0 {
		o.metadataBytes -= o.tableMemory / normalCacheDivisor
		o.extraFilterBytes = o.tableMemory - o.tableMemory/minCacheDivisor - o.metadataBytes
	}
	return nil
}

// The record cache is resized in steps of 1/cacheSteps of the memory that it shares with indexes and filters.
const cacheSteps = 64

// A cacheSizer tracks the capacity of the record cache, which gets the memory that indexes and filters do not use.
type cacheSizer struct {
	// mu is also held across SetCapacity, so that concurrent resizes take effect in order.
	mu       sync.Mutex
	capacity int64
}

// resizeCache resizes the record cache after indexes or filters were loaded or freed. The lock order is cacheSizer,
// metadata, cache.
func (t *Tree) resizeCache() {
	if t.cache == nil {
		return
	}
	step := max(t.o.tableMemory/cacheSteps, 1)
	t.cacheSizer.mu.Lock()
	defer t.cacheSizer.mu.Unlock()
	held, _, _ := t.metadata.usage()
	want := min(t.o.CacheBytes, max(t.o.tableMemory-(held+step-1)/step*step, 0))
	// Always apply a decrease in capacity. Ignore a small increase, unless it restores the full CacheBytes.
	// Otherwise the capacity would oscillate as indexes and filters are loaded and freed.
	if want < t.cacheSizer.capacity || want > t.cacheSizer.capacity+step || (want == t.o.CacheBytes && want > t.cacheSizer.capacity) {
		t.cacheSizer.capacity = want
		t.cache.SetCapacity(want)
	}
}

const (
	// maxDefaultMemory is 1 GiB, or 256 MiB on 32-bit systems, where address space is scarce.
	maxDefaultMemory = min(1<<30, math.MaxInt/8)
	minDefaultMemory = 4 << 20
	// The default budget is 1/defaultMemoryDivisor of the process's memory.
	defaultMemoryDivisor = 4
)

// DefaultMemory is the default memory budget of a store: a quarter of the smallest of
// the machine's memory, the container limit and GOMEMLIMIT, at most 1 GiB (256 MiB on
// 32-bit systems).
func DefaultMemory() int64 { return defaultMemoryFor(debug.SetMemoryLimit(-1), vfs.OS.Memory()) }

// defaultMemoryFor computes DefaultMemory from the Go heap limit and the process's total memory (0 if unknown). A
// tree allocates mostly outside the Go heap, so the budget is smaller if the heap may use nearly all memory.
func defaultMemoryFor(heapLimit, totalMemory int64) int64 {
	budget := min(heapLimit/defaultMemoryDivisor, maxDefaultMemory)
	if totalMemory > 0 {
		budget = min(budget, totalMemory/defaultMemoryDivisor)
		if heapLimit < totalMemory {
			budget = min(budget, max(totalMemory-heapLimit, totalMemory/16))
		}
	}
	return max(budget, minDefaultMemory)
}
