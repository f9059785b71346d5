package lsm

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/lsm/vfs"
)

// TestDivide holds the formula of the budget.
func TestDivide(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		o                                    Options
		memtable, log, cache, tables, budget int64
	}{
		"nothing set": {Options{}, 64 * mib, 8 * mib, 256 * mib, 256 * mib, 592 * mib},
		"no cache":    {Options{CacheBytes: -1}, 64 * mib, 8 * mib, -1, 64 * mib, 400 * mib},
		"fields":      {Options{MemtableBytes: mib, LogBufferBytes: mib, CacheBytes: 10 * mib}, mib, mib, 10 * mib, 10 * mib, 4*mib + 2*mib + mib/2 + 32*mib + 10*mib},
		"1 GiB":       {Options{MemoryBytes: 1024 * mib}, 64 * mib, 8 * mib, 688 * mib, 688 * mib, 1024 * mib},
		"256 MiB":     {Options{MemoryBytes: 256 * mib}, 16 * mib, 4 * mib, 160 * mib, 160 * mib, 256 * mib},
		"1 MiB":       {Options{MemoryBytes: mib}, 64 << 10, 64 << 10, 544 << 10, 544 << 10, mib},
		"some set":    {Options{MemoryBytes: 256 * mib, MemtableBytes: 32 * mib, CacheBytes: 50 * mib}, 32 * mib, 4 * mib, 50 * mib, 88 * mib, 256 * mib},
		"two":         {Options{MemoryBytes: 256 * mib, MaxMemtables: 2}, 32 * mib, 4 * mib, 152 * mib, 152 * mib, 256 * mib},
	} {
		t.Run(name, func(t *testing.T) {
			if c.o.MemoryBytes == 0 && DefaultMemory() < 1024*mib {
				t.Skip("the defaults are smaller with 32 bits, or with less than 4 GiB of memory")
			}
			if c.o.MemoryBytes > maxCacheBytes {
				t.Skip("that is too much for 32 bits")
			}
			o, err := c.o.withDefaults()
			require.NoError(t, err)
			require.Equal(t, c.memtable, o.MemtableBytes)
			require.Equal(t, c.log, int64(o.LogBufferBytes))
			require.Equal(t, c.cache, o.CacheBytes)
			require.Equal(t, c.tables, o.tableMemory)
			require.Equal(t, c.budget, o.MemoryBytes)
			if c.cache > 0 {
				require.Equal(t, c.tables*3/4, o.metadataBytes)
			} else {
				require.Equal(t, c.tables, o.metadataBytes)
			}
		})
	}
	for name, o := range map[string]Options{
		"too little":          {MemoryBytes: mib/2 - 1},
		"negative":            {MemoryBytes: -1},
		"memtables above it":  {MemoryBytes: 64 * mib, MemtableBytes: 16 * mib},
		"many memtables":      {MemoryBytes: mib, MaxMemtables: 20},
		"log buffer above it": {MemoryBytes: 64 * mib, LogBufferBytes: 32 * mib},
		"cache above it":      {MemoryBytes: 64 * mib, CacheBytes: 60 * mib},
	} {
		t.Run(name, func(t *testing.T) {
			o.FS = vfs.NewMem(1)
			_, err := Open("db", &o)
			require.ErrorIs(t, err, ErrInvalid)
			require.ErrorContains(t, err, fmt.Sprint(o.MemoryBytes))
		})
	}
}

// TestBudgetHolds writes, reads, flushes and compacts, and looks at the memory off
// the Go heap all the while. (Of the process one cannot tell: other tests were in
// it.)
func TestBudgetHolds(t *testing.T) {
	effort.SkipInQuickRun(t)
	const budget, keys = 8 << 20, 20_000
	before := offheap.AllocatedBytes()
	tree, err := Open(t.TempDir(), &Options{MemoryBytes: budget, Sync: SyncNever})
	require.NoError(t, err)
	var most atomic.Int64
	done := make(chan struct{})
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		for {
			select {
			case <-done:
				return
			default:
			}
			most.Store(max(most.Load(), offheap.AllocatedBytes()-before))
			runtime.Gosched()
		}
	}()
	var wg sync.WaitGroup
	for w := range uint64(4) {
		wg.Go(func() {
			r := rand.New(rand.NewPCG(w, 1))
			value := make([]byte, 400)
			for range keys / 4 {
				for i := range 100 {
					value[i] = byte(r.Uint32())
				}
				if err := tree.Put(key(r.IntN(keys)), value); err != nil {
					t.Error(err)
				}
				if _, _, err := tree.AppendGet(value[:0], key(r.IntN(keys))); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	m := tree.Metrics()
	require.NoError(t, tree.Compact(context.Background()))
	close(done)
	<-watched
	require.Greater(t, m.Flushes, uint64(10))
	require.Greater(t, most.Load(), int64(budget/4), "the budget is used")
	// A reader may still be in a memtable that was flushed.
	require.LessOrEqual(t, most.Load(), int64(budget+budget*15/100))
	require.NoError(t, tree.Close())
	require.Equal(t, before, offheap.AllocatedBytes())
}

// TestCacheGivesWay requires that the cache shrinks while indexes and filters need
// its room, and grows again when they do not.
func TestCacheGivesWay(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	o, keys := manyTables(t, vfs.NewMem(1))
	o.CacheBytes = 6 << 20
	tree := open(t, o)
	require.Equal(t, int64(6<<20), tree.Metrics().CacheCapacity)
	for i := range keys {
		requireGet(t, tree, key(i), fmt.Sprintf("value %d", i))
		if i%100 == 0 {
			m := tree.Metrics()
			require.LessOrEqual(t, m.MetadataBytes+m.CacheCapacity, tree.o.tableMemory)
			require.LessOrEqual(t, m.CacheBytes, m.CacheCapacity)
		}
	}
	m := tree.Metrics()
	require.Equal(t, 320, m.OpenTables)
	require.Less(t, m.CacheCapacity, 6<<20-m.MetadataBytes/2)
	require.Contains(t, m.String(), fmt.Sprintf("cache %d of %d", m.CacheBytes, m.CacheCapacity))
	require.NoError(t, tree.Compact(context.Background()))
	// Whoever looks for a compaction may still hold a version with the old tables.
	require.Eventually(t, func() bool { return tree.Metrics().CacheCapacity > m.CacheCapacity }, time.Minute, time.Millisecond)
	require.NoError(t, tree.Close())
}

// TestCompactionHoldsNoMemtable: a memtable is freed by its flush, however long a compaction
// takes that began before.
func TestCompactionHoldsNoMemtable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var armed atomic.Bool
		reached, resume := make(chan struct{}), make(chan struct{})
		o := small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && armed.Swap(false) {
				close(reached)
				<-resume
			}
			return nil
		}))
		o.pick = neverPick
		tree := open(t, o)
		defer tree.Close()
		require.NoError(t, tree.Put(key(1), nil))
		require.NoError(t, tree.Flush())
		armed.Store(true)
		done := make(chan error, 1)
		go func() { done <- tree.Compact(t.Context()) }()
		<-reached
		m := tree.active.Load()
		err := errors.Join(tree.Put(key(1), nil), tree.Flush())
		synctest.Wait()
		held := m.Bytes()
		close(resume)
		require.NoError(t, errors.Join(err, <-done))
		require.Zero(t, held)
	})
}

func TestShareOf(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		what            string
		heap, all, most int64
	}{
		{"no limit", math.MaxInt64, 24 << 30, maxDefaultMemory},
		{"unknown", math.MaxInt64, 0, maxDefaultMemory},
		{"a small machine", math.MaxInt64, 512 * mib, 128 * mib},
		{"GOMEMLIMIT", 400 * mib, 24 << 30, 100 * mib},
		{"GOMEMLIMIT above the container", 2 << 30, 512 * mib, 128 * mib},
		{"GOMEMLIMIT just below the container", 460 * mib, 512 * mib, 52 * mib},
		{"GOMEMLIMIT that leaves nothing", 511 * mib, 512 * mib, 32 * mib},
		{"next to nothing", mib, mib, minDefaultMemory},
	} {
		require.Equal(t, c.most, defaultMemoryFor(c.heap, c.all), c.what)
	}
}

// TestDivideOnSmallMachines: what nobody has set fits into the memory that there is, and
// what somebody has set stays.
func TestDivideOnSmallMachines(t *testing.T) {
	for _, room := range []int64{minDefaultMemory, 16 << 20, 128 << 20, 500 << 20} {
		for what, o := range map[string]Options{
			"nothing set": {}, "no cache": {CacheBytes: -1}, "memtables": {MaxMemtables: 2},
		} {
			o.Shards, o.Slices = 1, 1
			require.NoError(t, o.divideMemoryBudget(room), what)
			require.LessOrEqual(t, o.MemoryBytes, room, what)
			require.GreaterOrEqual(t, o.MemtableBytes, int64(minMemtableBytes))
			require.Positive(t, o.tableMemory)
		}
		o := Options{CacheBytes: 300 << 20, MemtableBytes: 32 << 20}
		require.NoError(t, o.divideMemoryBudget(room))
		require.EqualValues(t, 300<<20, o.CacheBytes)
		require.EqualValues(t, 32<<20, o.MemtableBytes)
	}
}
