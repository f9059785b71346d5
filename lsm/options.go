package lsm

import (
	"fmt"
	"log/slog"
	"math"
	"math/bits"
	"time"

	"example.com/kvstore/internal/base/outlet"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/memtable"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// A SyncPolicy says when a write is acknowledged and visible.
type SyncPolicy struct {
	async bool
	every time.Duration
}

var (
	// SyncAlways acknowledges a write when it is durable.
	SyncAlways = SyncPolicy{}
	// SyncNever acknowledges a write once it is in the log's buffer, which is
	// written at once and synced when a segment ends. A crash of the machine
	// loses what was not synced, a crash of the process what was not written, and
	// so do a failed write and a Close while the volume is full, which report it.
	SyncNever = SyncPolicy{async: true}
)

// SyncEvery is like SyncNever, but syncs d after the first unsynced write. With d
// of zero or less that is at once: it is SyncAlways.
func SyncEvery(d time.Duration) SyncPolicy {
	if d <= 0 {
		return SyncAlways
	}
	return SyncPolicy{async: true, every: d}
}

func (p SyncPolicy) String() string {
	switch {
	case !p.async:
		return "always"
	case p.every == 0:
		return "never"
	}
	return "every " + p.every.String()
}

// Compression says how table blocks are stored.
type Compression uint8

const (
	// S2 is fast and halves typical values; the default.
	S2 Compression = iota
	// NoCompression stores blocks as they are: for values that are compressed already.
	NoCompression
	// Zstd is smaller than S2 for text and the like. A read of a table costs about
	// a microsecond more, and flushes and compactions several times the CPU.
	Zstd
)

// Options are the settings of a tree. The zero value of each field is its
// default; a nil *Options is all defaults.
type Options struct {
	// Sync says when a write is acknowledged. Default SyncAlways.
	Sync SyncPolicy
	// MemoryBytes bounds what the tree takes in memory: memtables, log buffers,
	// indexes and filters of tables, the record cache, and buffers of flush and
	// compaction together. The fields below that have to do with memory follow
	// from it where they are zero: a quarter is for memtables (each up to 64 MiB), a
	// 32nd for log buffers (each up to 8 MiB), up to 3/32 for work, the rest for
	// metadata of tables and cache. Where they are set they must fit in. Indexes
	// and filters take about 2 bytes a key with values of 100 bytes, and 8 with values of 1 kB.
	// Beyond 3/4 of their share with the cache they stay on disk, and a get reads twice. Below 64 MiB the process takes
	// more than that, up to about 16 MiB. Default: what the other fields sum to, 592
	// MiB if none is set, or DefaultMemory if that is less; at least 512 KiB.
	MemoryBytes int64
	// MemtableBytes is the size at which a memtable is flushed, and the size of
	// a log segment. Larger means fewer, larger tables and a longer recovery.
	// Up to MaxMemtables of them are in memory. Default 64 MiB, at least 64 KiB.
	// An empty tree takes some MB of disk. Segments, and a reserve for the day when the
	// volume is full, grow with what is written, the reserve up to MemtableBytes and a
	// quarter.
	MemtableBytes int64
	// Stagger makes replicas that get the same writes flush at different times: the first memtable
	// after Open or a Flush ends at a random size between half and all of MemtableBytes.
	// Memtables below 16 MiB are flushed too quickly for that to matter, and are not staggered.
	Stagger bool
	// MaxMemtables bounds the memtables in memory, the active one and those
	// waiting to be flushed. Beyond it writers wait. Default 4, at least 2.
	MaxMemtables int
	// CacheBytes is the memory for copies of hot records, which spare a read the
	// tables. All of it counts, index and headers too: a record takes about 60
	// bytes beyond key and value. Records of more than 64 KiB are not kept. It is
	// taken as it fills, and smaller while indexes and filters of tables need
	// the room. Default 256 MiB, or all that MemoryBytes leaves; negative: no cache.
	CacheBytes int64
	// LogBufferBytes bounds what waits for the log. Beyond it Put, Delete and
	// Apply wait, and Submit fails with ErrOverloaded. Default 8 MiB, at least 4 KiB.
	// Under SyncEvery and SyncNever the bound shrinks as the volume fills.
	LogBufferBytes int
	// Shards is the number of locks of a memtable, a power of two up to 64. Default 32.
	Shards int
	// Slices is the number of equal token ranges with tables of their own, a
	// power of two up to 4096. One compaction needs at most the space of one
	// slice, and of about 1 GiB. It is fixed when the directory is created. Default 8.
	Slices int
	// Compression of table blocks. Default S2.
	Compression Compression
	// ZstdBottom has the bottoms, which hold most of the data and are written least often,
	// compressed with Zstd whatever Compression says, and so the records of each Ingest, which may become
	// one. It may change from one Open to the next.
	ZstdBottom bool
	// BitsPerKey is the mean size of the tables' Bloom filters: 10 bits let 0.8 %
	// of absent keys through. Large tables get somewhat less and small ones more.
	// Negative: no filters. Default 10.
	BitsPerKey float64

	// MaxOpenFiles bounds the tables that are open at a time; one beyond it is
	// closed and opened again when it is needed. A read needs one, a scan or
	// compaction one for each run of tables, on top where need be. Default, and at most:
	// about a quarter of the file descriptors that the process may have.
	MaxOpenFiles int

	// Join merges two encoded causal values of a key; Dots gives the lowest and
	// highest dot in one. Both must be deterministic and must not keep their
	// arguments. Default: vclock.JoinEncoded and vclock.EncodedDots, which they
	// must be compatible with.
	Join func(key, a, b []byte) []byte
	Dots func(value []byte) (lo, hi vclock.Dot)
	// Horizon gives the durable dot up to which no record of the token will
	// ever arrive again: tombstones at or below it may be purged. Nil is for a
	// tree that is written by Put and Delete only: it purges their tombstones
	// as soon as nothing older is left, and keeps those of other actors for
	// ever. Set it when records come through Apply.
	Horizon func(token uint64) vclock.Dot
	// ExpiredBefore gives a time, in Unix milliseconds, before which deadlines have passed for
	// every reader. Compactions strip such plain records without waiting for Horizon: they drop
	// the value and negate the deadline (see vclock.Expiry). Default: values stay whole.
	ExpiredBefore func() int64
	// HeaderBytes tells how many of the first bytes of a value stay when it is stripped. It must
	// not keep its argument. Default: none.
	HeaderBytes func(r *Record) int
	// Vital names further records that are accepted like tombstones while the volume is too full
	// for values. It is asked only then, and must not keep its argument. Default: none.
	Vital func(r *Record) bool
	// Isolate is for trees whose data is replicated elsewhere. A table that is damaged,
	// or unreadable for 10 seconds, is set aside, as is a log from the point of damage
	// on. The tree still opens and runs, and reads of the lost data return ErrCorrupt
	// until Healed is called. Without Isolate no file is touched: damage makes Open or
	// the read fail with ErrCorrupt, and a compaction that meets it ends all writing.
	Isolate bool
	// OnDamage is called when a table was set aside while the tree is open, on the
	// goroutine that did it, and must not wait for the tree. Damaged has what was
	// lost before.
	OnDamage func(Range)
	// ColdDir is a second directory, on a volume that may be larger and slower, for
	// the tables whose newest record is older than ColdAfter by its stamp and which no
	// merge is likely to read soon. It is created when it is needed, and may be shared
	// by several trees; Open fails with ErrLocked while a copy of this one has its part
	// open. A tree that has used it needs it at every Open. Default: none.
	ColdDir string
	// ColdAfter is how old a table gets before it moves to ColdDir. Default 7 days.
	ColdAfter time.Duration
	// ColdBottom has the bottoms written straight to ColdDir, whatever their age, and merged so
	// early that less than a quarter of the tables' bytes stays in the first directory. ColdDir then gets
	// six or seven bytes for each one flushed. While it is full, bottoms are written to the first
	// directory, and move later. It may change from one Open to the next.
	ColdBottom bool
	// ScrubBytesPerSecond, when set, has all tables verified again and again in the
	// background at this rate, with at least an hour between two rounds, and bounds
	// the rate of Scrub. A round goes on after the next Open.
	// Default 0: none in the background, Scrub at full speed.
	ScrubBytesPerSecond int64
	// Rest says how long a survey for what can be purged, or a scrub that has a rate, pauses at least after it has
	// worked for so long. It lets a program pace them together with its own background work. It must not block.
	// Default: beside busy readers or writers they get a sixteenth of the time.
	Rest func(worked time.Duration) time.Duration
	// Loading reports whether the tree is being filled by Import, and serves nobody yet. Compactions then wait until
	// they are urgent, or until the next HorizonMoved after it. It must not block.
	Loading func() bool
	// GroupDone is called after the completions of a group have run, on the goroutine
	// that committed it: the log's, or that of a lone writer. It must not block.
	GroupDone func()

	// Identity names the directory when it is created, or made of a checkpoint.
	// Zero: drawn at random.
	Identity [16]byte

	// Random draws the salts of log segments, the Identity, and the size for Stagger. Who writes
	// to the tree must not be able to foresee them. It is called by one goroutine at a time.
	// Default: crypto/rand.
	Random func() uint64
	// FS is where the files are. Default vfs.OS.
	FS vfs.FS
	// Now stamps Put and Delete, and judges deadlines in Get. Default time.Now.
	Now func() time.Time
	// Events is told what happens in the background.
	Events *EventListener
	// Logger gets what happens in the background. Nil: silent.
	Logger *slog.Logger

	// volumeFull says that nothing can be written while the tree is opened: see openOnFullVolume.
	volumeFull bool

	// tableMemory is for indexes and filters, bounded by metadataBytes and extraFilterBytes,
	// and for the cache.
	tableMemory, metadataBytes, extraFilterBytes int64

	// pick chooses compactions, maxTableBytes is the size at which a table
	// ends, and chunkBytes that of a piece of a merge; tests have their own.
	pick                      func(slices [][]compaction.Run, c compaction.PickOptions) (compaction.Job, bool)
	maxTableBytes, chunkBytes uint64
	// blockBytes is set by tests that want many blocks.
	blockBytes int
}

const (
	defaultMemtableBytes = 64 << 20
	minMemtableBytes     = 64 << 10
	defaultMaxMemtables  = 4
	defaultCacheBytes    = 256 << 20
	defaultLogBuffer     = 8 << 20
	defaultShards        = 32
	defaultSlices        = 8
	defaultBitsPerKey    = 10
	maxSlices            = 4096
	defaultColdAfter     = 7 * 24 * time.Hour
	minValidLogBuffer    = 4 << 10
	maxMemtableBytes     = 512 << 20 // and a group of the log holds one
	maxMemtables         = 64
	maxCacheBytes        = min(1<<40, math.MaxInt/2) // of what an address can say
	maxBitsPerKey        = 64
)

// withDefaults gives a copy of o in which everything is set.
func (o *Options) withDefaults() (Options, error) {
	var c Options
	if o != nil {
		c = *o
	}
	var available int64
	if c.MemoryBytes == 0 {
		available = DefaultMemory()
	}
	if err := c.divideMemoryBudget(available); err != nil {
		return c, err
	}
	if c.Shards == 0 {
		c.Shards = defaultShards
	}
	if c.Slices == 0 {
		c.Slices = defaultSlices
	}
	if c.ColdAfter == 0 {
		c.ColdAfter = defaultColdAfter
	}
	if c.BitsPerKey == 0 {
		c.BitsPerKey = defaultBitsPerKey
	}
	if c.Random == nil {
		c.Random = systemRandom
	}
	if c.FS == nil {
		c.FS = vfs.OS
	}
	if c.Now == nil {
		c.Now = systemNow
	}
	if c.pick == nil {
		c.pick = compaction.Pick
	}
	if c.maxTableBytes == 0 {
		c.maxTableBytes = maxTableBytes
	}
	if c.chunkBytes == 0 {
		c.chunkBytes = chunkBytes
	}
	if c.Events == nil {
		c.Events = &EventListener{}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	c.Logger = outlet.RecoverPanics(c.Logger)
	return c, c.validate()
}

func (o *Options) validate() error {
	switch {
	case o.MemtableBytes < minMemtableBytes || o.MemtableBytes > maxMemtableBytes:
		return fmt.Errorf("%w: MemtableBytes is %d, set %d to %d", ErrInvalid, o.MemtableBytes, minMemtableBytes, maxMemtableBytes)
	case o.MaxMemtables < 2 || o.MaxMemtables > maxMemtables:
		return fmt.Errorf("%w: MaxMemtables is %d, set 2 to %d", ErrInvalid, o.MaxMemtables, maxMemtables)
	case o.MemoryBytes > maxCacheBytes || o.CacheBytes > maxCacheBytes:
		return fmt.Errorf("%w: MemoryBytes is %d and CacheBytes %d, set at most %d", ErrInvalid, o.MemoryBytes, o.CacheBytes, int64(maxCacheBytes))
	case o.LogBufferBytes < minValidLogBuffer || o.LogBufferBytes > maxMemtableBytes:
		return fmt.Errorf("%w: LogBufferBytes is %d, set %d to %d", ErrInvalid, o.LogBufferBytes, minValidLogBuffer, maxMemtableBytes)
	case math.IsNaN(o.BitsPerKey) || o.BitsPerKey > maxBitsPerKey:
		return fmt.Errorf("%w: BitsPerKey is %v, set at most %d, or less than 0 for none", ErrInvalid, o.BitsPerKey, maxBitsPerKey)
	case o.Shards < 0 || o.Shards > memtable.MaxShards || bits.OnesCount(uint(o.Shards)) != 1:
		return fmt.Errorf("%w: Shards is %d, set a power of two up to %d", ErrInvalid, o.Shards, memtable.MaxShards)
	case o.Slices < 0 || o.Slices > maxSlices || bits.OnesCount(uint(o.Slices)) != 1:
		return fmt.Errorf("%w: Slices is %d, set a power of two up to %d", ErrInvalid, o.Slices, maxSlices)
	case o.MaxOpenFiles < 0:
		return fmt.Errorf("%w: MaxOpenFiles is negative", ErrInvalid)
	case o.Compression > Zstd:
		return fmt.Errorf("%w: Compression is %d, set S2, NoCompression or Zstd", ErrInvalid, o.Compression)
	case o.ColdAfter < 0:
		return fmt.Errorf("%w: ColdAfter is negative", ErrInvalid)
	case o.ColdBottom && o.ColdDir == "":
		return fmt.Errorf("%w: ColdBottom needs ColdDir", ErrInvalid)
	case o.ScrubBytesPerSecond < 0:
		return fmt.Errorf("%w: ScrubBytesPerSecond is negative", ErrInvalid)
	case (o.Join == nil) != (o.Dots == nil):
		return fmt.Errorf("%w: set both Join and Dots, or neither", ErrInvalid)
	}
	return nil
}

func (o *Options) tableOptions() table.WriterOptions {
	w := table.WriterOptions{BitsPerKey: o.BitsPerKey, BlockBytes: o.blockBytes}
	switch o.Compression {
	case NoCompression:
		w.Compression = table.None
	case Zstd:
		w.Compression = table.Zstd
	}
	return w
}
