package lsm

import (
	"context"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/vfs"
)

func TestAdmitted(t *testing.T) {
	require.Zero(t, allowedWriteRate(-1, 100), "no limit")
	require.Zero(t, allowedWriteRate(0, 100))
	require.Zero(t, allowedWriteRate(0.5, 0), "nothing is known yet")
	last := uint64(math.MaxUint64)
	for p := 0.01; p <= 1.5; p += 0.01 {
		rate := allowedWriteRate(p, 1_000_000)
		require.LessOrEqual(t, rate, last)
		require.GreaterOrEqual(t, rate, uint64(99_999), "never to a standstill")
		last = rate
	}
	require.Greater(t, allowedWriteRate(0.05, 1000), uint64(1000), "more than is flushed at first")
	require.Less(t, allowedWriteRate(0.5, 1000), uint64(1000), "and then less")
}

// TestThrottle: writers together get the rate, and what was not used is gone.
func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		tree.pacer.writers.rate.Store(1 << 20)
		time.Sleep(time.Minute)
		began := tree.timeSinceOpen()
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				for range 256 {
					tree.pacer.throttleWrite(1<<10, minPause)
				}
			})
		}
		all.Wait()
		require.InDelta(t, 2, (tree.timeSinceOpen() - began).Seconds(), 0.05)
		require.Positive(t, tree.stats.delays.Load())

		tree.pacer.writers.rate.Store(1)
		for range 5 {
			began = tree.timeSinceOpen()
			tree.pacer.throttleWrite(1<<20, minPause)
			require.LessOrEqual(t, tree.timeSinceOpen()-began, maxPause, "no write waits longer")
		}
		tree.pacer.writers.rate.Store(1 << 20)
		time.Sleep(2 * maxPause)
		began = tree.timeSinceOpen()
		tree.pacer.throttleWrite(1, minPause)
		require.Zero(t, tree.timeSinceOpen()-began, "what came too early is forgotten as well")
		require.NoError(t, tree.Close())
	})
}

// TestAsyncWritersPauseSeldom: they keep to the rate, and yet fewer than one write in a hundred waits.
func TestAsyncWritersPauseSeldom(t *testing.T) {
	const writers, writes, rate = 16, 2000, 200_000 << 10
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		tree.pacer.writers.rate.Store(rate)
		began := tree.timeSinceOpen()
		var all sync.WaitGroup
		for range writers {
			all.Go(func() {
				for range writes {
					tree.pacer.throttleWrite(1<<10, asyncPause)
				}
			})
		}
		all.Wait()
		due := writers * writes << 10 * time.Second / rate
		require.InDelta(t, due, tree.timeSinceOpen()-began, float64(maxBacklog))
		require.Less(t, tree.stats.delays.Load(), uint64(writers*writes/100))
		require.NoError(t, tree.Close())
	})
}

// TestPacer: a compaction is held back while somebody writes, and less the more
// there is to do; not when nobody writes, nor when it has fallen behind.
func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		took := func(debt uint64, writing bool, pressure float64) float64 {
			tree.pacer.tablePressure.Store(math.Float64bits(pressure))
			p := tree.newCompactionPacer(debt)
			began := tree.timeSinceOpen()
			for range 128 {
				if writing {
					tree.stats.logBytes.Add(1)
				}
				p.paceAfterRead(512 << 10)
			}
			p.done()
			require.Zero(t, tree.pacer.reading.Load())
			return (tree.timeSinceOpen() - began).Seconds()
		}
		require.InDelta(t, minPaceTime.Seconds(), took(64<<20, true, 0), 0.1)
		require.Less(t, took(1<<30, true, 0), 0.2)
		require.Zero(t, took(64<<20, false, 0))
		require.Zero(t, took(64<<20, true, 0.1))
		require.NoError(t, tree.Close())
	})
}

// TestSpread: what fills slowly is flushed slowly, in a third of that time, unless
// somebody waits for it.
func TestSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		took := make(chan time.Duration, 10)
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 1 << 20
		o.Events = &EventListener{Flushed: func(i FlushInfo) { took <- i.Took }}
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		time.Sleep(3 * time.Second)
		first := tree.active.Load()
		for i := 0; tree.active.Load() == first; i++ {
			require.NoError(t, tree.Put(key(i), nil))
		}
		require.InDelta(t, 1, (<-took).Seconds(), 0.1)
		time.Sleep(8 * time.Second)
		for i := range 1000 {
			require.NoError(t, tree.Put(key(i), make([]byte, 100)))
		}
		require.NoError(t, tree.Flush())
		require.LessOrEqual(t, <-took, 2*maxPause)
	})
}

// TestStagger: the first memtable, and the one after a Flush, end early; the others are whole.
func TestStagger(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const whole, early = 16 << 20, 12 << 20
	tree := open(t, &Options{FS: vfs.NewMem(1), MemtableBytes: whole, Stagger: true, Random: func() uint64 { return whole - early }})
	defer func() { require.NoError(t, tree.Close()) }()
	value := make([]byte, 256<<10)
	fill := func() (bytes int64) {
		for i, m := 0, tree.active.Load(); tree.active.Load() == m; i++ {
			bytes = m.Bytes()
			require.NoError(t, tree.Put(key(i), value))
		}
		return bytes
	}
	require.InDelta(t, early, fill(), 1<<20)
	require.InDelta(t, whole, fill(), 1<<20)
	require.NoError(t, tree.Flush())
	require.InDelta(t, early, fill(), 1<<20)
}

// TestDropIsSpread: the flush that a drop waits for takes its time, but only beside other work.
func TestDropIsSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 1 << 20
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		drop := func() time.Duration {
			for i := range 3000 {
				require.NoError(t, tree.Put(key(i), nil))
			}
			time.Sleep(time.Second)
			began := time.Now()
			require.NoError(t, tree.DropRange(0, 1<<60))
			return time.Since(began)
		}
		require.Zero(t, drop())

		var done atomic.Bool
		var reader sync.WaitGroup
		reader.Go(func() {
			for ; !done.Load(); time.Sleep(100 * time.Microsecond) {
				_, _, _ = tree.ReadToken(0, key(0))
			}
		})
		took := drop()
		done.Store(true)
		reader.Wait()
		require.Greater(t, took, 10*maxPause, "beside a reader")

		time.Sleep(time.Minute)
		m := &memTable{}
		m.flushWanted.Store(true)
		require.True(t, tree.isFlushUrgent(m))
		for i := range 4 {
			require.NoError(t, tree.Put(key(i), make([]byte, rateUpdateBytes)))
		}
		require.NoError(t, tree.Flush())
		require.Zero(t, tree.active.Load().Count())
		require.False(t, tree.isFlushUrgent(m), "beside busy writers that are held up")
		time.Sleep(writerBusyGrace)
		require.True(t, tree.isFlushUrgent(m), "when they have ended")
		require.NoError(t, tree.Put(key(0), nil))
		require.False(t, tree.isFlushUrgent(m), "beside a writer")
		m.flushAwaited.Store(true)
		require.True(t, tree.isFlushUrgent(m), "a Flush waits too")
	})
}

// TestDropLeavesFlushItsPace: a drop does not hurry the flush that is under way.
func TestDropLeavesFlushItsPace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		took := make(chan time.Duration, 10)
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 1 << 20
		o.Events = &EventListener{Flushed: func(i FlushInfo) { took <- i.Took }}
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		time.Sleep(3 * time.Second)
		first := tree.active.Load()
		for i := 0; tree.active.Load() == first; i++ {
			require.NoError(t, tree.Put(key(i), nil))
		}
		require.NoError(t, tree.Put(key(0), nil))
		require.NoError(t, tree.DropRange(0, 1<<60))
		require.InDelta(t, 1, (<-took).Seconds(), 0.1)
	})
}

// TestCompactionPaced: while somebody writes, a compaction takes the time that it has.
func TestCompactionPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tree *Tree
		var compacting atomic.Bool
		var took time.Duration
		o := small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".table") && compacting.Load() {
				return tree.Put(key(0), nil)
			}
			return nil
		}))
		o.MemtableBytes, o.maxTableBytes, o.Slices, o.Compression, o.pick = 16<<20, 16<<20, 1, NoCompression, neverPick
		o.Events = &EventListener{Compacted: func(i CompactionInfo) { took += i.Took }}
		tree = open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		for i := range 512 {
			require.NoError(t, tree.Put(key(i), make([]byte, 16<<10)))
		}
		require.NoError(t, tree.Flush())
		compacting.Store(true)
		require.NoError(t, tree.Compact(t.Context()))
		compacting.Store(false)
		require.InDelta(t, minPaceTime.Seconds()*8/64, took.Seconds(), 0.03, "8 MiB")
	})
}

// TestRegulate: compactions that have fallen behind show as debt, and slow writers down
// before they have to stop.
func TestRegulate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes, o.pick = 1<<20, neverPick
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		require.Zero(t, tree.Metrics().DebtBytes)
		for range (compaction.MaxWaitingRuns + maxRuns) / 2 { // halfway from no pressure to a stall
			require.NoError(t, tree.Put(key(0), nil))
			require.NoError(t, tree.Flush())
		}
		synctest.Wait()
		wake(tree.compactSignal) // of two compactors that looked, the one that saw less may have been the last
		synctest.Wait()
		require.Equal(t, tree.Metrics().TableBytes, tree.Metrics().DebtBytes)
		tree.pacer.updateFlushRate(1<<20, time.Second)
		require.Equal(t, uint64(1<<20), tree.pacer.flushRate.Load())
		tree.pacer.updateFlushRate(1, time.Second)
		require.Equal(t, uint64(1<<20), tree.pacer.flushRate.Load(), "too little to tell")
		for i := range 40 {
			require.NoError(t, tree.Put(key(i), make([]byte, 16<<10)))
		}
		require.Equal(t, allowedWriteRate(0.5, 1<<20), tree.pacer.writers.rate.Load())
		require.Positive(t, tree.stats.delays.Load())
	})
}

// TestYieldsToReaders: beside busy readers a compaction takes its time, unless writers add to
// the debt, it has fallen behind, or room is short.
func TestYieldsToReaders(t *testing.T) {
	for name, c := range map[string]struct {
		reads    int
		logged   uint64
		pressure float64
		tight    bool
		yields   bool
	}{
		"readers":       {reads: 500, yields: true},
		"few writes":    {reads: 500, logged: 10, yields: true},
		"few reads":     {reads: 5},
		"many writes":   {reads: 500, logged: 1 << 20},
		"pressure":      {reads: 500, pressure: 0.1},
		"short of room": {reads: 500, tight: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			tree := open(t, small(vfs.NewMem(1)))
			defer tree.Close()
			p := tree.newCompactionPacer(1 << 20)
			p.yieldsToReaders = true
			for range c.reads {
				tree.ReadMemory(1, key(1), nil)
			}
			time.Sleep(rateWindow)
			tree.stats.logBytes.Add(c.logged)
			tree.pacer.tablePressure.Store(math.Float64bits(c.pressure))
			tree.space.refusingPuts.Store(c.tight)
			p.paceAfterRead(paceBytes)
			require.Equal(t, c.yields, tree.timeSinceOpen() > rateWindow, name)
		})
	}
}

// TestLargeCompactionFollowsTheWriteRate runs a compaction of 8 GiB alongside 500 reads and 1 MiB of writes a second.
func TestLargeCompactionFollowsTheWriteRate(t *testing.T) {
	const backlog, writeRate, readRate = 8 << 30, 1 << 20, 500
	for name, c := range map[string]struct {
		rest     time.Duration
		pressure float64
		want     time.Duration // for reading as much as is written in a second
	}{
		"a busy node":   {rest: time.Hour, want: time.Second / keepUpFactor},
		"idle cores":    {want: maxPaceTime * writeRate / backlog},
		"mild pressure": {rest: time.Hour, pressure: 0.1, want: time.Second / keepUpFactor * 9 / 10},
		"more pressure": {rest: time.Hour, pressure: 0.5, want: time.Second / keepUpFactor / 2},
		"high pressure": {rest: time.Hour, pressure: 0.8},
	} {
		synctest.Test(t, func(t *testing.T) {
			o := small(vfs.NewMem(1))
			o.MemtableBytes = 32 << 20
			o.Rest = func(time.Duration) time.Duration { return c.rest }
			tree := open(t, o)
			defer tree.Close()
			time.Sleep(time.Second + time.Millisecond)
			p := tree.newCompactionPacer(backlog)
			p.yieldsToReaders = true
			tree.pacer.traffic.reads[0].Add(readRate)
			tree.stats.logBytes.Add(writeRate)
			tree.pacer.tablePressure.Store(math.Float64bits(c.pressure))
			began := time.Now()
			p.paceAfterRead(writeRate / 2)
			require.InDelta(t, c.want, 2*time.Since(began), float64(time.Millisecond), name)
		})
	}
}

// TestFlushAfterBurst: the memtable that a burst has filled is flushed slowly beside readers,
// but at once when writers have half filled the next one.
func TestFlushAfterBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 1 << 20
		tree := open(t, o)
		defer tree.Close()
		time.Sleep(750 * time.Millisecond) // so that the flush has a quarter of a second
		first := tree.active.Load()
		for i := 0; tree.active.Load() == first; i++ {
			require.NoError(t, tree.Put(key(i), nil))
		}
		for range 5000 {
			requireGet(t, tree, key(0), "")
			time.Sleep(100 * time.Microsecond)
		}
		require.Zero(t, tree.Metrics().Flushes)
		for i := range 60 {
			require.NoError(t, tree.Put(key(i), make([]byte, 10<<10)))
		}
		time.Sleep(2 * maxPause)
		require.EqualValues(t, 1, tree.Metrics().Flushes)
	})
}

// TestCompressedDebt: beside busy readers a merge of tables that are small on disk is paced by
// what they hold, and does not crawl at the least rate.
func TestCompressedDebt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		defer tree.Close()
		const raw = 8 << 30
		p := tree.newCompactionPacer(raw / 4)
		p.yieldsToReaders, p.raw = true, raw
		time.Sleep(rateWindow)
		for range raw / paceBytes {
			tree.pacer.traffic.reads[0].Add(busyReads)
			p.paceAfterRead(paceBytes)
		}
		require.Greater(t, tree.timeSinceOpen(), maxPaceTime)
		require.Less(t, tree.timeSinceOpen(), 10*maxPaceTime)
	})
}

// TestPacerTakesShortSteps: beside writers a compaction pauses after each step, but for its first.
func TestPacerTakesShortSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		defer tree.Close()
		tree.pacer.lastFillTime.Store(int64(time.Second))
		p := tree.newCompactionPacer(minPacedBytes)
		pauses := func(bytes int) bool {
			began := tree.timeSinceOpen()
			p.paceAfterRead(bytes)
			return tree.timeSinceOpen() > began
		}
		tree.stats.logBytes.Add(1)
		require.False(t, pauses(paceBytes-stepBytes))
		for range paceBytes / stepBytes {
			require.True(t, pauses(stepBytes))
		}
		require.False(t, pauses(stepBytes), "the writers have gone")
	})
}

func TestDebtClock(t *testing.T) {
	var c backlogAgeTracker
	require.Zero(t, c.age(1))
	c.update(10, 0, 100)
	c.update(20, 60, 100)
	require.EqualValues(t, 15, c.age(25), "a part of the first debt is left")
	c.update(30, 120, 100)
	require.EqualValues(t, 5, c.age(35), "the debt is as large, but none of it is old")
	c.update(40, 150, 0)
	require.Zero(t, c.age(45))
}

// TestDebtAge: it grows while a compaction that is due does not begin.
func TestDebtAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.pick = func([][]compaction.Run, compaction.PickOptions) (compaction.Job, bool) {
			return compaction.Job{}, false
		}
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		for tree.Metrics().DebtBytes == 0 {
			require.Zero(t, tree.Metrics().DebtAge)
			for i := range 100 {
				require.NoError(t, tree.Put(key(i), make([]byte, 100)))
			}
			require.NoError(t, tree.Flush())
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, tree.Metrics().DebtAge)
		require.NoError(t, tree.Compact(t.Context()))
		synctest.Wait()
		require.Zero(t, tree.Metrics().DebtAge)
	})
}

// TestNoRestBesideWriters: writers who take long to fill a memtable are busy all the same. Their
// garbage is flushed only after half a minute, and at the usual pace.
func TestNoRestBesideWriters(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 64 << 20
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		overwrite := func(d time.Duration) {
			const every = 10 * time.Millisecond
			for i := range int(d / every) {
				require.NoError(t, tree.Put(key(i%200), make([]byte, 5<<10)))
				time.Sleep(every)
			}
		}
		overwrite(2 * time.Second)
		require.NoError(t, tree.Flush())
		overwrite(25 * time.Second)
		require.False(t, tree.isIdleOrLowOnSpace())
		require.EqualValues(t, 1, tree.Metrics().Flushes)

		m := tree.active.Load()
		overwrite(25 * time.Second)
		require.EqualValues(t, 2, tree.Metrics().Flushes)
		require.True(t, m.flushWanted.Load())
		require.False(t, m.flushAwaited.Load())
	})
}

// TestSurveyBreathes: a survey pauses beside busy writers, unless it would hold a flushed memtable.
func TestSurveyBreathes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		defer func() { require.NoError(t, tree.Close()) }()
		v := tree.acquireVersion(0)
		defer tree.releaseVersion(v, 0)
		pause := func() time.Duration {
			breather := tree.newSamplingPacer(v)
			for range 2 {
				time.Sleep(time.Millisecond / 2) // its work
				breather.MaybePause()
			}
			return breather.Paused
		}
		time.Sleep(idleAfter)
		require.Zero(t, pause(), "at rest")
		tree.pacer.restartIdleTimer()
		require.Equal(t, 15*time.Millisecond, pause())
		require.NoError(t, tree.Put(key(0), nil))
		require.NoError(t, tree.Flush())
		require.Zero(t, pause())
	})
}

func TestFlushesRaisePressureWhileAllCompactorsAreBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		blocked, resume := context.WithCancel(t.Context())
		o := small(vfs.NewMem(1))
		o.Events = &EventListener{Compacted: func(CompactionInfo) { <-blocked.Done() }}
		o.Slices = 2 * maxCompactors
		o.MemtableBytes = 4 << 20
		tree := open(t, o)
		defer tree.Close()
		defer resume()
		for flush := range (compaction.MaxWaitingRuns + maxRuns) / 2 {
			for i := range 300 {
				require.NoError(t, tree.Put(key(1000*flush+i), nil))
			}
			require.NoError(t, tree.Flush())
			synctest.Wait()
		}
		require.EqualValues(t, numCompactors(), tree.Metrics().Compactions)
		require.Equal(t, 0.5, tree.pacer.compactionPressure())

		resume()
		time.Sleep(time.Minute)
		require.Negative(t, tree.pacer.compactionPressure())
	})
}

func TestCompactionKeepsPausingBesideSlowWriters(t *testing.T) {
	for name, c := range map[string]struct {
		fillTime time.Duration
		logged   uint64
		pressure float64
		tight    bool
		filling  bool
		pauses   bool
	}{
		"slow writers":   {fillTime: time.Minute, logged: 1 << 20, pressure: 0.5, pauses: true},
		"fast writers":   {fillTime: time.Second, logged: 1 << 20, pressure: 0.5},
		"a new burst":    {fillTime: time.Minute, logged: 100 << 20, pressure: 0.5},
		"high pressure":  {fillTime: time.Minute, logged: 1 << 20, pressure: 0.8},
		"filling volume": {fillTime: time.Minute, logged: 1 << 20, pressure: 0.5, filling: true},
		"short of space": {fillTime: time.Minute, logged: 1 << 20, pressure: 0.5, tight: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			o := small(vfs.NewMem(1))
			o.Rest = func(time.Duration) time.Duration { return 0 }
			tree := open(t, o)
			defer tree.Close()
			time.Sleep(time.Second + time.Millisecond)
			p := tree.newCompactionPacer(1 << 30)
			tree.stats.groups.Add(1000)
			tree.stats.logBytes.Add(c.logged)
			tree.pacer.lastFillTime.Store(int64(c.fillTime))
			tree.pacer.tablePressure.Store(math.Float64bits(c.pressure))
			tree.space.refusingPuts.Store(c.tight)
			tree.space.filling.Store(c.filling)
			began := time.Now()
			p.paceAfterRead(paceBytes)
			require.Equal(t, c.pauses, time.Since(began) > 0, name)
		})
	}
}
