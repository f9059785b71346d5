package lsm

import (
	"fmt"
	"math"
	"runtime/debug"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

// What Options.MemoryBytes is for, and the only place that divides it:
//
//	memtables  MaxMemtables x MemtableBytes     the active one, sealed ones, and memory kept for the next
//	log        2 x LogBufferBytes               one half is filled while the other is written
//	work       MemtableBytes/2 + M/16 <= 32 MiB sorting for a flush; tokens and buffers of flush and compaction; the Go heap
//	tables     the rest                         indexes and filters of tables, and the record cache
//
// Fields that are zero follow from M = MemoryBytes: MemtableBytes = M/4/MaxMemtables
// up to 64 MiB, LogBufferBytes = M/64 up to 8 MiB, both at least 64 KiB, CacheBytes =
// tables. Without M the other fields have their defaults, tables = CacheBytes, and M
// is the sum; but where the process has less memory than that asks for, the same shares are
// taken of DefaultMemory.
//
// In tables, indexes and filters come first, since each saves reads for all records of
// its table; up to 3/4, and the filters of upper runs, which save the most, up to 15/16. The
// cache has what they leave, and gives way when they need more. Without a cache they have all.
//
// The process takes a few MiB more, for Go itself, and for what readers hold on
// to: a memtable that was flushed, as long as a read or scan of before is in it,
// and tables that are pinned (see metadata).
const (
	poolPieces      = 16 // of a memtable
	minMemoryBytes  = 512 << 10
	minLogBuffer    = 64 << 10
	maxWorkBytes    = 32 << 20
	memtableShare   = 4  // of M
	logShare        = 64 // of M, for each half
	workShare       = 16 // of M
	metadataShare   = 4  // what is not for metadata, of tables
	cacheShare      = 16 // what is not for the filters of upper runs, of tables
	metadataNoCache = 64 << 20

	// defaultMemoryBytes is what the defaults come to.
	defaultMemoryBytes = defaultMaxMemtables*defaultMemtableBytes + defaultMemtableBytes/2 + 2*defaultLogBuffer + maxWorkBytes + defaultCacheBytes
)

// divideMemoryBudget fills in the memory fields of o. room bounds their total if none is set.
func (o *Options) divideMemoryBudget(available int64) error {
	if o.MaxMemtables == 0 {
		o.MaxMemtables = defaultMaxMemtables
	}
	m := o.MemoryBytes
	if m != 0 && m < minMemoryBytes {
		return fmt.Errorf("%w: MemoryBytes is %d, set at least %d", ErrInvalid, m, minMemoryBytes)
	}
	if m != 0 || available >= defaultMemoryBytes {
		available = m
	}
	if o.MemtableBytes == 0 {
		o.MemtableBytes = defaultMemtableBytes
		if available != 0 {
			o.MemtableBytes = min(max(available/memtableShare/int64(max(o.MaxMemtables, 1)), minMemtableBytes), defaultMemtableBytes)
		}
	}
	if o.LogBufferBytes == 0 {
		o.LogBufferBytes = defaultLogBuffer
		if available != 0 {
			o.LogBufferBytes = int(min(max(available/logShare, minLogBuffer), defaultLogBuffer))
		}
	}
	others := int64(o.MaxMemtables)*o.MemtableBytes + 2*int64(o.LogBufferBytes) + o.MemtableBytes/2
	if m == 0 {
		tables := int64(defaultCacheBytes)
		work := int64(maxWorkBytes)
		if available != 0 {
			work = min(available/workShare, work)
			tables = min(max(available-others-work, available/4), tables)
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
		others += min(m/workShare, maxWorkBytes)
		o.tableMemory = m - others
		if o.tableMemory < max(o.CacheBytes, 1) {
			return fmt.Errorf("%w: MemoryBytes is %d, but %d memtables of %d, a log buffer of %d, a cache of %d and buffers need %d",
				ErrInvalid, m, o.MaxMemtables, o.MemtableBytes, o.LogBufferBytes, max(o.CacheBytes, 0), others+max(o.CacheBytes, 1))
		}
		if o.CacheBytes == 0 {
			o.CacheBytes = o.tableMemory
		}
	}
	o.metadataBytes = o.tableMemory
	if o.CacheBytes > 0 {
		o.metadataBytes -= o.tableMemory / metadataShare
		o.extraFilterBytes = o.tableMemory - o.tableMemory/cacheShare - o.metadataBytes
	}
	return nil
}

// cacheSteps is how finely the cache follows what indexes and filters take.
const cacheSteps = 64

// A cacheSizer gives the cache what the metadata leaves.
type cacheSizer struct {
	mu       sync.Mutex // also around SetCapacity, so that the last one set is right
	capacity int64
}

// resizeCache resizes the cache after parts of tables were loaded or freed. It takes
// locks in this order: balance, metadata, cache.
func (t *Tree) resizeCache() {
	if t.cache == nil {
		return
	}
	step := max(t.o.tableMemory/cacheSteps, 1)
	t.cacheSizer.mu.Lock()
	defer t.cacheSizer.mu.Unlock()
	held, _, _ := t.metadata.usage()
	want := min(t.o.CacheBytes, max(t.o.tableMemory-(held+step-1)/step*step, 0))
	// It grows again a step late, so that it does not go back and forth.
	if want < t.cacheSizer.capacity || want > t.cacheSizer.capacity+step || (want == t.o.CacheBytes && want > t.cacheSizer.capacity) {
		t.cacheSizer.capacity = want
		t.cache.SetCapacity(want)
	}
}

const (
	// maxDefaultMemory is on 32-bit systems an eighth of what an address can say.
	maxDefaultMemory = min(1<<30, math.MaxInt/8)
	minDefaultMemory = 4 << 20
	defaultShare     = 4 // of the process's memory
)

// DefaultMemory is the default memory budget of a store: a quarter of the smallest of
// the machine's memory, the container limit and GOMEMLIMIT, at most 1 GiB (256 MiB on
// 32-bit systems).
func DefaultMemory() int64 { return defaultMemoryFor(debug.SetMemoryLimit(-1), vfs.OS.Memory()) }

// defaultMemoryFor is DefaultMemory for a limit of the Go heap and for the memory of the process, 0 if
// nobody knows it. Most of what a tree takes is beside the Go heap: where the heap may grow
// until little is left, that has to do.
func defaultMemoryFor(heapLimit, totalMemory int64) int64 {
	budget := min(heapLimit/defaultShare, maxDefaultMemory)
	if totalMemory > 0 {
		budget = min(budget, totalMemory/defaultShare)
		if heapLimit < totalMemory {
			budget = min(budget, max(totalMemory-heapLimit, totalMemory/16))
		}
	}
	return max(budget, minDefaultMemory)
}
