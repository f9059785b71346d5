package lsm

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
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
	"example.com/kvstore/vclock"
)

// TestReserve fills the volume to the last block. What is in memory can be flushed
// and a range be dropped all the same; writes are refused, and go on by themselves
// when there is room.
func TestReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		o := small(disk)
		o.pick = neverPick
		tree := open(t, o)
		c := fill(t, tree, 0, 100)
		synctest.Wait()
		reserve := tree.space.flushReservePath()
		require.Contains(t, filesOf(t, disk, "db", ""), reserve)
		disk.SetCapacity(disk.Used())
		require.NoError(t, tree.Flush(), "the reserve has room for it")
		synctest.Wait()
		require.NotContains(t, filesOf(t, disk, "db", ""), reserve)
		require.NoError(t, tree.DropRange(0, quarter))
		c = c.without(0, quarter)

		synctest.Wait() // Files that are removed after DropRange returns would leave free space.
		disk.SetCapacity(disk.Used())
		var err error
		for i := 1000; err == nil && i < 5000; i++ {
			v := strings.Repeat("v", 200)
			if err = tree.Put(key(i), []byte(v)); err == nil {
				c[string(key(i))] = v
			}
		}
		require.ErrorIs(t, err, ErrNoSpace)
		c.exactly(t, "full", tree)
		disk.SetCapacity(1 << 30)
		time.Sleep(5 * time.Second)
		synctest.Wait()
		c = c.plus(fill(t, tree, 6000, 10))
		require.NoError(t, tree.Flush())
		synctest.Wait()
		require.Contains(t, filesOf(t, disk, "db", ""), reserve)
		c.exactly(t, "room", tree)
		require.NoError(t, tree.Close())
		again := open(t, small(disk.Strict()))
		c.exactly(t, "reopened", again)
		require.NoError(t, again.Close())
	})
}

// TestReserveIsForFlushes: the log segment that is made ahead does not take the space that a
// flush on a full volume has from the reserve, whichever comes first.
func TestReserveIsForFlushes(t *testing.T) {
	for _, slow := range []vfs.Kind{vfs.OpAllocate, vfs.OpCreate} {
		t.Run(slow.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem(1)
				o := small(vfs.Faulty(disk, func(op vfs.Op) error {
					switch log := strings.HasSuffix(op.Name, ".log"); {
					case log && op.Kind == slow: // until the flush has given up the reserve
						time.Sleep(3 * time.Millisecond)
					case !log && op.Kind == vfs.OpCreate: // a table
						time.Sleep(2 * time.Millisecond)
					}
					return nil
				}))
				o.pick, o.MemtableBytes = neverPick, 1<<20
				tree := open(t, o)
				defer tree.Close()
				value := make([]byte, 4000)
				for i := range 200 {
					rand.Read(value)
					require.NoError(t, tree.Put(key(i), value))
				}
				time.Sleep(time.Second)
				disk.SetCapacity(disk.Used())
				require.NoError(t, tree.Flush())
			})
		})
	}
}

// TestRotationLeavesReserve: nor does a segment that the log begins while the flush runs.
func TestRotationLeavesReserve(t *testing.T) {
	for name, policy := range map[string]SyncPolicy{"always": SyncAlways, "never": SyncNever} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem(1)
				var released atomic.Bool
				resume := make(chan struct{})
				o := small(vfs.Faulty(disk, func(op vfs.Op) error {
					switch {
					case op.Kind == vfs.OpRemove && strings.HasSuffix(op.Name, "reserve"):
						released.Store(true)
					case op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".table") && released.Load():
						<-resume
					}
					return nil
				}))
				o.Sync, o.pick, o.MemtableBytes, o.maxTableBytes = policy, neverPick, 1<<20, 0
				tree := open(t, o)
				defer tree.Close()
				value := make([]byte, 4000)
				for i := range 200 {
					rand.Read(value)
					require.NoError(t, tree.Put(key(i), value))
				}
				time.Sleep(time.Second)
				disk.SetCapacity(disk.Used())
				flushed := make(chan error, 2)
				go func() { flushed <- tree.Flush() }()
				time.Sleep(time.Second)
				deleted := tree.Delete(key(0))
				go func() { flushed <- tree.Flush() }()
				time.Sleep(time.Second)
				close(resume)
				require.True(t, released.Load())
				require.NoError(t, deleted)
				require.NoError(t, <-flushed)
				require.NoError(t, <-flushed)
			})
		})
	}
}

// TestNoSegmentWithoutReserve checks that no log segment is made ahead from what a flush has left of
// the reserve. A drop takes several flushes in a row.
func TestNoSegmentWithoutReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		var allocations atomic.Int32
		o := small(vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpAllocate && strings.HasSuffix(op.Name, ".log") {
				allocations.Add(1)
			}
			return nil
		}))
		o.Sync, o.pick, o.MemtableBytes = SyncNever, neverPick, 4<<20
		tree := open(t, o)
		defer tree.Close()
		for i := range 200 { // The next segment is to be larger than this one.
			require.NoError(t, tree.Put(key(i), incompressible(i, 4000)))
		}
		synctest.Wait()
		disk.SetCapacity(disk.Used())
		require.NoError(t, tree.Flush())
		synctest.Wait()
		allocations.Store(0)

		for i := range 4 {
			require.NoError(t, tree.Delete(key(i)))
			require.NoError(t, tree.Flush())
			wake(tree.prepareSignal)
			synctest.Wait()
		}
		require.NotContains(t, filesOf(t, disk, "db", ""), tree.space.flushReservePath())
		require.Zero(t, allocations.Load())
	})
}

// TestReserveOfLastProcess checks that a flush which a crash has interrupted may use the reserve
// that is still on the volume.
func TestReserveOfLastProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		resume := make(chan struct{})
		o := small(vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".table") {
				<-resume
			}
			return nil
		}))
		o.pick, o.MemtableBytes, o.maxTableBytes = neverPick, 1<<20, 0
		tree := open(t, o)
		for i := range 280 { // These are a little more than a memtable.
			require.NoError(t, tree.Put(key(i), incompressible(i, 4000)))
		}
		synctest.Wait()
		killed := disk.CrashSynced()
		close(resume)
		require.NoError(t, tree.Close())

		killed.SetCapacity(killed.Used() + 200<<10)
		o.FS = killed
		tree = open(t, o)
		defer tree.Close()
		require.NoError(t, tree.Flush())
	})
}

// TestFullAsync: under an asynchronous policy, too, a full volume refuses writes and flushes, keeps
// what was accepted, and is over when there is room. Who closes before that is told.
func TestFullAsync(t *testing.T) {
	for name, policy := range map[string]SyncPolicy{"never": SyncNever, "every": SyncEvery(time.Second)} {
		for _, room := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/room=%v", name, room), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := vfs.NewMem(1)
					o := small(disk)
					o.Sync, o.pick = policy, neverPick
					tree := open(t, o)
					c := fill(t, tree, 0, 100)
					synctest.Wait()
					disk.SetCapacity(disk.Used())
					synced := make(chan error, 1) // in the log when that finds no room, or refused
					go func() {
						for n := uint64(1); !room; n++ {
							d := vclock.Dot{Stamp: n, Actor: 2}
							if err := tree.ApplySync([]Record{{Token: Token(key(2)), Key: key(2), Kind: Tombstone, Min: d, Max: d}}); err != nil {
								synced <- err
								return
							}
							time.Sleep(time.Millisecond)
						}
					}()
					i := 1000
					put := func() error {
						i++
						v := strings.Repeat("v", 200)
						err := tree.Put(key(i), []byte(v))
						if err == nil {
							c[string(key(i))] = v
						}
						return err
					}
					// A flush may still make room once or twice.
					var err error
					for refused := 0; refused < 3; refused++ {
						if err = errors.Join(put(), tree.Flush()); err == nil {
							refused = 0
						}
						time.Sleep(2 * retryAfter)
					}
					for err = put(); err == nil; err = put() {
					}
					require.ErrorIs(t, err, ErrNoSpace)
					// Deletes go on until nothing is left, and after a flush that released some of
					// the log once more. Others take what that leaves.
					for n := uint64(1); ; n++ {
						d := vclock.Dot{Stamp: n, Actor: 3}
						if err = tree.Apply([]Record{{Token: Token(key(2)), Key: key(2), Kind: Tombstone, Min: d, Max: d}}); err == nil {
							continue
						}
						require.ErrorIs(t, err, ErrNoSpace)
						require.NotErrorIs(t, err, ErrReadOnly)
						synctest.Wait()
						disk.SetCapacity(disk.Used())
						if err = tree.Flush(); err != nil {
							break
						}
					}
					require.ErrorIs(t, err, ErrNoSpace)
					submitted := make(chan error, 1)
					r := Record{Kind: Value, Key: key(1), Value: []byte("submitted")}
					r.Max = vclock.Dot{Stamp: 1, Actor: 1}
					r.Min = r.Max
					tree.Submit([]Record{r}, func(err error) { submitted <- err })
					require.ErrorIs(t, <-submitted, ErrNoSpace)
					c.exactly(t, "full", tree)
					if room {
						disk.SetCapacity(1 << 30)
						time.Sleep(5 * time.Second)
						synctest.Wait()
						c = c.plus(fill(t, tree, 60_000, 10))
						require.NoError(t, tree.Flush())
						c.exactly(t, "room", tree)
						require.NoError(t, tree.Close())
					} else {
						require.ErrorIs(t, <-synced, ErrNoSpace)
						err := tree.Close()
						require.True(t, isAny(tree.Put(key(1), nil), ErrClosed, ErrReadOnly))
						if err != nil { // else the segment in use had room for what was left
							require.ErrorIs(t, err, ErrReadOnly)
							return
						}
					}
					disk.SetCapacity(1 << 30)
					again := open(t, small(disk.Strict()))
					c.exactly(t, "reopened", again)
					require.NoError(t, again.Close())
				})
			})
		}
	}
}

func isAny(err error, kinds ...error) bool {
	return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

// pickOnce leaves compactions alone until ready is set.
func pickOnce(ready *atomic.Bool) func([][]compaction.Run, compaction.PickOptions) (compaction.Job, bool) {
	return func(slices [][]compaction.Run, c compaction.PickOptions) (compaction.Job, bool) {
		if !ready.Load() {
			return compaction.Job{}, false
		}
		return compaction.Pick(slices, c)
	}
}

// TestCrowdedAndFull fills the volume while a slice has all the runs it may have, so
// that flushes wait for a compaction that has no room: writers are told, do not wait
// for ever, and go on by themselves when there is room.
func TestCrowdedAndFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		o := small(disk)
		var ready atomic.Bool
		o.pick = pickOnce(&ready)
		tree := open(t, o)
		c := content{}
		for i := 0; !tree.hasTooManyRuns(); i++ {
			c = c.plus(fill(t, tree, 100*i, 100))
			require.NoError(t, tree.Flush())
		}
		synctest.Wait()
		disk.SetCapacity(1) // so that no compaction fits into what the tree gives back
		ready.Store(true)
		put := func(i int) error {
			v := strings.Repeat("v", 2000)
			err := tree.Put(key(i), []byte(v))
			if err == nil {
				c[string(key(i))] = v
			}
			return err
		}
		var err error
		for i := 10_000; err == nil; i++ {
			err = put(i)
		}
		require.ErrorIs(t, err, ErrNoSpace)
		require.ErrorIs(t, tree.Flush(), ErrNoSpace)
		c.exactly(t, "full", tree)
		disk.SetCapacity(1 << 30)
		time.Sleep(2 * retryAfter)
		synctest.Wait()
		require.NoError(t, put(20_000))
		require.NoError(t, tree.Flush())
		require.False(t, tree.hasTooManyRuns())
		c.exactly(t, "room", tree)
		require.NoError(t, tree.Close())
	})
}

// TestMergePutOff: a compaction that could fill the volume does not begin before there
// is room.
func TestMergePutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		o := small(disk)
		var ready atomic.Bool
		o.pick = pickOnce(&ready)
		told := atomic.Int64{}
		o.Events = &EventListener{NoSpace: func(SpaceInfo) { told.Add(1) }}
		tree := open(t, o)
		c := content{}
		for i := range compaction.RunsPerTier {
			c = c.plus(fill(t, tree, 1000*i, 1000))
			require.NoError(t, tree.Flush())
		}
		synctest.Wait()
		used := disk.Used()
		disk.SetCapacity(used + 4<<10)
		ready.Store(true)
		wake(tree.compactSignal)
		time.Sleep(retryAfter / 2)
		require.Zero(t, told.Load(), "the volume is not full")
		require.Equal(t, used, disk.Used())
		require.Zero(t, tree.Metrics().Compactions)
		disk.SetCapacity(1 << 30)
		time.Sleep(2 * retryAfter)
		synctest.Wait()
		require.Positive(t, tree.Metrics().Compactions)
		c.exactly(t, "room", tree)
		require.NoError(t, tree.Close())
	})
}

// awaitLook returns when headroomLoop has begun and ended a look at the volume. The third request
// finds room only when the second was taken, and so the first was served.
func awaitLook(tree *Tree) {
	for range 3 {
		select {
		case tree.space.checkSignal <- struct{}{}:
		case <-tree.failed:
		}
	}
}

// TestQuota fills the volume at each operation of a workload that does everything
// there is: row S3. What is refused is refused with ErrNoSpace and did not happen;
// with room everything goes on.
func TestQuota(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sweep(t)
	step := sized(1, 7, 41)
	tried, refusals := 0, 0
	for i := 0; ; i += step {
		disk := vfs.NewMem(1)
		var n atomic.Int64
		var begun, hit atomic.Bool
		var filling sync.Once
		o := cooling(vfs.Faulty(disk, func(op vfs.Op) error {
			if begun.Load() && op.Kind.Changes() && n.Add(1) == int64(i) {
				filling.Do(func() {
					hit.Store(true)
					disk.SetCapacity(disk.Used())
				})
			}
			return nil
		}))
		at := fmt.Sprintf("full at operation %d", i)
		tree := open(t, o)
		begun.Store(true)
		c, refused := everything(t, at, tree)
		filling.Do(func() {}) // the background may be in the hook, and must not fill the volume later
		c.exactly(t, at, tree)
		disk.SetCapacity(1 << 30)
		for {
			// A flush may be waiting for its next attempt.
			if err := tree.Flush(); !errors.Is(err, ErrNoSpace) {
				require.NoError(t, err, at)
				break
			}
		}
		for tree.space.refusingPuts.Load() { // each write that is refused has the volume looked at
			_ = tree.Put(key(7000), nil)
		}
		awaitLook(tree) // one that saw the full volume may still be under way
		c = c.plus(fill(t, tree, 7000, 3))
		require.NoError(t, tree.Compact(context.Background()), at)
		require.NoError(t, tree.moveColdTables(), at)
		require.NoError(t, tree.Checkpoint("last"), at)
		c.exactly(t, at, tree)
		require.NoError(t, tree.Close(), at)
		tree, err := Open("db", cooling(disk.Strict()))
		require.NoError(t, err, at)
		c.exactly(t, at, tree)
		require.NoError(t, tree.Close(), at)
		tried++
		refusals += refused
		if !hit.Load() && i > 0 {
			break
		}
	}
	t.Logf("%d volumes filled, %d refusals", tried, refusals)
	require.Positive(t, refusals)
}

// everything does a little of all that there is, and gives what the tree holds by
// then and how much was refused for want of space.
func everything(t testing.TB, at string, tree *Tree) (c content, refused int) {
	c = content{}
	try := func(err error, done func()) {
		t.Helper()
		switch {
		case err == nil:
			done()
		case errors.Is(err, ErrNoSpace):
			refused++
		default:
			t.Fatalf("%s: %v", at, err)
		}
	}
	none := func() {}
	for round := range 4 {
		for i := range 25 {
			k, v := key(100*round+i), strings.Repeat("v", 100+i)
			try(tree.Put(k, []byte(v)), func() { c[string(k)] = v })
		}
		try(tree.Flush(), none)
		more := content{}
		for i := 50; i < 60; i++ {
			more[string(key(100*round+i))] = "ingested"
		}
		try(tree.Ingest(slices.Values(more.ordered(uint64(round+1)<<40))), func() { maps.Copy(c, more) })
		lo := uint64(round) << 61
		try(tree.DropRange(lo, lo+1<<58), func() { c = c.without(lo, lo+1<<58) })
		try(tree.Compact(context.Background()), none)
		try(tree.moveColdTables(), none)
		try(tree.Checkpoint(fmt.Sprint("copy-", round)), none)
		try(tree.Scrub(context.Background()), none)
	}
	return c, refused
}

// TestOpenFull opens a tree on a volume that is full but for the reserve.
func TestOpenFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		o := small(disk)
		o.pick = neverPick
		tree := open(t, o)
		synctest.Wait()
		c := fill(t, tree, 0, 100)
		require.NoError(t, tree.Close())
		reserve := tree.space.flushReservePath()
		require.Contains(t, filesOf(t, disk, "db", ""), reserve)
		disk.SetCapacity(disk.Used())
		tree = open(t, o)
		c.exactly(t, "full", tree)
		require.NoError(t, tree.Close())
		require.NotContains(t, filesOf(t, disk, "db", ""), reserve)
		disk.SetCapacity(0) // there is nothing left to give
		tree = open(t, o)
		c.exactly(t, "nothing left", tree)
		require.NoError(t, tree.Close())
	})
}

// TestSyncEveryWhileFull: what is in the log when the volume becomes full is synced in time
// all the same.
func TestSyncEveryWhileFull(t *testing.T) {
	disk := vfs.NewMem(1)
	var full atomic.Bool
	o := small(vfs.Faulty(disk, func(op vfs.Op) error {
		if full.Load() && op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".log") {
			return vfs.ErrNoSpace
		}
		return nil
	}))
	o.Sync = SyncEvery(time.Hour) // not by the timer
	var tree *Tree
	var waits atomic.Bool // the log refuses writes a moment before it does
	o.GroupDone = func() { waits.Store(full.Load() && tree.logBlocked.Load()) }
	tree = open(t, o)
	before := tree.Metrics()
	require.NoError(t, tree.Put([]byte("a"), []byte("v")))
	require.Eventually(t, func() bool { return tree.Metrics().Groups > before.Groups }, 10*time.Second, time.Millisecond)
	full.Store(true) // a is in the log, and not synced yet
	require.NoError(t, tree.Put([]byte("b"), []byte("v")))
	require.Eventually(t, waits.Load, 10*time.Second, time.Millisecond)
	require.ErrorIs(t, tree.Put([]byte("c"), []byte("v")), ErrNoSpace)
	cut := disk.Strict() // the power goes
	full.Store(false)
	require.NoError(t, tree.Close())
	again := open(t, small(cut))
	defer again.Close()
	requireGet(t, again, []byte("a"), "v")
}
