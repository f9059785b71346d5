package lsm

import (
	"context"
	"fmt"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// A filledVolume is one of 16 MiB on which a tree refuses values for good.
type filledVolume struct {
	*vfs.Mem
	tree *Tree
	hook atomic.Pointer[func(vfs.Op)]
}

func fillVolume(t *testing.T, value func(n int) []byte) *filledVolume {
	t.Helper()
	v := &filledVolume{Mem: vfs.NewMem(1)}
	v.SetCapacity(16 << 20)
	v.tree = open(t, &Options{MemtableBytes: 1 << 20, Slices: 4, FS: vfs.Faulty(v.Mem, func(op vfs.Op) error {
		hook := v.hook.Load()
		if hook != nil && op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".table") {
			(*hook)(op)
		}
		return nil
	})})
	t.Cleanup(func() { v.tree.Close() })
	fillUntilRefused(t, v.tree, value)
	return v
}

// onTableWrite has hook called before each write to a table from now on.
func (v *filledVolume) onTableWrite(hook func(vfs.Op)) { v.hook.Store(&hook) }

// fillUp does what another program would that takes all free space.
func (v *filledVolume) fillUp() { v.SetCapacity(v.Used()) }

func (v *filledVolume) tableBytes() uint64 { return v.tree.version.Load().bytes }

func noise(n int) []byte { return incompressible(n, 8000) }

func mostlyZeros(n int) []byte { return append(incompressible(n, 2000), make([]byte, 6000)...) }

func longKey(n int) []byte { return incompressible(n, 4000) }

// writeSlowly takes a second for 64 KiB.
func writeSlowly(op vfs.Op) { time.Sleep(time.Duration(op.Len) * time.Second / (64 << 10)) }

// fillUntilRefused puts values until three in a row are refused, and returns how many it has tried.
func fillUntilRefused(t *testing.T, tree *Tree, value func(n int) []byte) (n int) {
	t.Helper()
	for refused := 0; refused < 3; n++ {
		err := tree.Put(key(n), value(n))
		synctest.Wait()
		if err == nil {
			refused = 0
			continue
		}
		require.ErrorIs(t, err, ErrNoSpace)
		refused++
		time.Sleep(samplingInterval)
	}
	return n
}

// TestDeletingAsAdvisedMakesRoom deletes just as much as the error asks for, which is well below a tenth of the data.
func TestDeletingAsAdvisedMakesRoom(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, value := range map[string]func(int) []byte{"incompressible": noise, "compressible": mostlyZeros} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem(1)
				disk.SetCapacity(32 << 20)
				tree := open(t, &Options{FS: disk, MemtableBytes: 1 << 20, Slices: 8})
				defer tree.Close()
				n := fillUntilRefused(t, tree, value)
				refusal := tree.Put(key(n), nil)
				require.ErrorIs(t, refusal, ErrNoSpace)
				var megabytes int
				_, err := fmt.Sscanf(refusal.Error(), "lsm: delete %d MB", &megabytes)
				require.NoError(t, err, "%v", refusal)
				keys := megabytes * 1e6 / len(value(0))
				require.Less(t, keys, n/10)
				for i := range keys {
					require.NoError(t, tree.Delete(key(i)))
				}
				time.Sleep(2 * time.Minute)
				require.NoError(t, tree.Put(key(n), nil))
			})
		})
	}
}

// TestMassDeleteOfLongKeys deletes at full speed where a tombstone is as large as the record that it deletes.
// The tombstones must not take the room for the merges that purge them.
func TestMassDeleteOfLongKeys(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, policy := range []SyncPolicy{SyncAlways, SyncNever} {
		for _, memtable := range []int64{512 << 10, 16 << 20} {
			t.Run(fmt.Sprintf("%v/%d", policy, memtable), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := vfs.NewMem(1)
					disk.SetCapacity(16 << 20)
					tree := open(t, &Options{Sync: policy, MemtableBytes: memtable, Slices: 4, FS: vfs.Faulty(disk, func(op vfs.Op) error {
						if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".table") {
							time.Sleep(time.Duration(op.Len) * time.Second / (16 << 20))
						}
						return nil
					})})
					defer tree.Close()
					keys := 0
					for range 3 { // Each flush gives some of the log's space back.
						for tree.Put(longKey(keys), nil) == nil {
							keys++
						}
						time.Sleep(samplingInterval)
					}
					for i := range keys / 2 {
						require.NoError(t, tree.Delete(longKey(i)), "delete %d of %d keys", i, keys)
					}
					time.Sleep(time.Minute)
					require.NoError(t, tree.Put(longKey(0), nil))
				})
			})
		}
	}
}

// TestReleasedSegmentsGoToMerges deletes steadily on a nearly full volume, so that each survey waits for
// flushes and the next follows at once. The segments that those flushes release must not stay meanwhile.
func TestReleasedSegmentsGoToMerges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		slow := vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".table") {
				time.Sleep(time.Millisecond) // The next segment is made before a flush has one to recycle.
			}
			return nil
		})
		tree := open(t, &Options{FS: slow, Sync: SyncNever, MemtableBytes: 512 << 10, LogBufferBytes: 64 << 10, Slices: 1})
		defer tree.Close()
		for i := range 1000 {
			require.NoError(t, tree.Put(longKey(i), nil))
		}
		require.NoError(t, tree.Flush())
		time.Sleep(time.Minute)
		disk.SetCapacity(disk.Used() + 3<<20)
		time.Sleep(time.Minute)
		require.True(t, tree.space.usingCompactionSpace.Load())

		flushes := tree.stats.flushes.Load()
		for i := range 100 {
			require.NoError(t, tree.Delete(longKey(i)))
			time.Sleep(10 * time.Millisecond)
			synctest.Wait()
			_, idle := tree.log.SegmentCounts()
			require.LessOrEqual(t, idle, 1, "only the next segment may be idle after delete %d", i)
		}
		require.Greater(t, tree.stats.flushes.Load(), flushes)
	})
}

// TestFullVolumeMergesOneBottomAtATime has all slices worth a merge, each of which takes seconds and writes little.
func TestFullVolumeMergesOneBottomAtATime(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	t.Run("by itself", func(t *testing.T) { testOneBottomAtATime(t, func(*Tree) error { return nil }) })
	t.Run("for Compact", func(t *testing.T) {
		testOneBottomAtATime(t, func(tree *Tree) error { return tree.Compact(context.Background()) })
	})
}

func testOneBottomAtATime(t *testing.T, afterDeletes func(*Tree) error) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		var slow atomic.Bool
		tree := open(t, &Options{MemtableBytes: 1 << 20, Slices: 4, FS: vfs.Faulty(disk, func(op vfs.Op) error {
			if slow.Load() && op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".table") {
				writeSlowly(op)
			}
			return nil
		})})
		defer tree.Close()
		const keys = 600
		for i := range keys {
			require.NoError(t, tree.Put(key(i), noise(i)))
		}
		require.NoError(t, tree.Compact(t.Context()))
		time.Sleep(time.Minute)
		disk.SetCapacity(disk.Used() + 1500<<10)
		time.Sleep(time.Minute)
		require.ErrorIs(t, tree.Full(), ErrNoSpace)

		slow.Store(true)
		for i := range keys * 3 / 4 {
			require.NoError(t, tree.Delete(key(i)))
		}
		done := make(chan error, 1)
		go func() { done <- afterDeletes(tree) }()
		most := 0
		for tries := 0; tree.Full() != nil; tries++ {
			require.Less(t, tries, 600, "the merges have made no room")
			tree.mu.Lock()
			most = max(most, tree.mu.bottoms)
			tree.mu.Unlock()
			time.Sleep(100 * time.Millisecond)
			synctest.Wait()
		}
		require.NoError(t, <-done)
		require.Equal(t, 1, most)
	})
}

// TestSegmentsLeaveRoomToFlush fills a volume of which a grown segment would take half.
func TestSegmentsLeaveRoomToFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		disk.SetCapacity(16 << 20)
		tree := open(t, &Options{FS: disk, MemtableBytes: 16 << 20})
		defer tree.Close()
		for i := 0; tree.Put(key(i), noise(i)) == nil; i++ {
			synctest.Wait()
		}
		require.LessOrEqual(t, tree.log.LargestSegmentBytes(), int64(4<<20))
		require.NoError(t, tree.Flush())
	})
}

// TestFlushGetsTheRoomFile has a flush fit only with more than the room file lends.
func TestFlushGetsTheRoomFile(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		v := fillVolume(t, noise)
		require.NoError(t, v.tree.Flush())
		time.Sleep(time.Minute)
		for i := range 12 {
			require.NoError(t, v.tree.ApplySync(systemRecord(i)))
		}
		time.Sleep(time.Minute)
		require.True(t, v.tree.space.releasePartOfHeadroom())
		capacity := v.Used() - diskBytesForFlush(v.tree.space.reserve.covers.Load())
		v.SetCapacity(capacity) // Another program takes what the reserve gives.
		require.NoError(t, v.tree.Flush())
	})
}

// TestSlowMergeKeepsItsRoom checks that the room for merges is not taken back from a merge that is
// using it. A nearly full volume is looked at every second, and a real merge takes longer than that.
func TestSlowMergeKeepsItsRoom(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, c := range map[string]struct {
		value        func(int) []byte
		reserveSpent bool
	}{
		"incompressible":    {value: noise},
		"compressible":      {value: mostlyZeros},
		"without a reserve": {value: noise, reserveSpent: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v := fillVolume(t, c.value)
				require.NoError(t, v.tree.Flush())
				time.Sleep(time.Minute)
				before := v.tableBytes()
				v.onTableWrite(writeSlowly)
				v.fillUp()
				if c.reserveSpent {
					v.SetCapacity(v.Used() - 256<<10) // The reserve does not fit again.
					require.True(t, v.tree.space.releaseFlushReserve())
				}
				require.NoError(t, v.tree.DropRanges(scattered(12, 4)))
				time.Sleep(10 * time.Minute)
				require.Less(t, v.tableBytes(), before*82/100)
			})
		})
	}
}

// TestTrimsThatSurelyFitComeFirst drops half of the tokens of a large table, in which it has no record.
// That trim seems to fit and to free most. It must not keep the others from making room.
func TestTrimsThatSurelyFitComeFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		o := small(disk)
		o.pick, o.MemtableBytes, o.maxTableBytes, o.Slices = neverPick, 4<<20, 0, 1
		tree := open(t, o)
		defer tree.Close()
		flush := func(bytes int, tokens ...uint64) {
			for i, token := range tokens {
				dot := vclock.Dot{Stamp: 1}
				r := Record{Token: token, Key: key(bytes), Kind: Value, Min: dot, Max: dot, Value: incompressible(i, bytes)}
				require.NoError(t, tree.ApplySync([]Record{r}))
			}
			require.NoError(t, tree.Flush())
		}
		flush(500_000, 0, 1, 3*quarter-1, 3*quarter)
		flush(300_000, 0, quarter, 2*quarter, 3*quarter)
		time.Sleep(time.Minute)
		before := tree.version.Load().bytes
		disk.SetCapacity(disk.Used() + 1300<<10)
		time.Sleep(time.Minute)
		require.NoError(t, tree.DropRange(quarter/2, 2*quarter+quarter/2))
		time.Sleep(5 * retryAfter)
		require.Less(t, tree.version.Load().bytes, before-500_000)
	})
}

// TestReserveComesBack checks that the room for merges does not grow by what the reserve has given
// to a slow flush.
func TestReserveComesBack(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		v := fillVolume(t, noise)
		require.NoError(t, v.tree.Flush())
		time.Sleep(time.Minute)
		require.NoError(t, v.tree.Delete(key(0)))
		v.onTableWrite(func(vfs.Op) { time.Sleep(2 * spaceCheckInterval) })
		v.tree.space.releaseHeadroom()
		v.fillUp()
		// The reserve needs a little more than it gives, since the flush leaves a table.
		capacity := v.Used() + 256<<10
		time.AfterFunc(retryAfter/2, func() { v.SetCapacity(capacity) })
		require.NoError(t, v.tree.Flush())
		time.Sleep(time.Minute)
		require.Contains(t, filesOf(t, v.Mem, "db", ""), v.tree.space.flushReservePath())
	})
}

// TestRoomFileIsMadeAgain has an operator empty or delete the file, which looks useless.
func TestRoomFileIsMadeAgain(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const name = "db/" + base.HeadroomName
	for harm, do := range map[string]func(vfs.FS) error{
		"deleted": func(disk vfs.FS) error { return disk.Remove(name) },
		"emptied": func(disk vfs.FS) error {
			f, err := disk.Create(name)
			if err != nil {
				return err
			}
			return f.Close()
		},
	} {
		t.Run(harm, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v := fillVolume(t, noise)
				time.Sleep(time.Minute)
				require.NoError(t, do(v.Mem))
				time.Sleep(time.Minute)
				info, err := v.Stat(name)
				require.NoError(t, err)
				require.Greater(t, info.Size, int64(1<<20))
				require.Equal(t, info.Size, v.tree.space.fileBytes.Load())
			})
		})
	}
}

// TestDeletedSystemRecordsMakeRoom fills a volume with records such as hints, which all have the same few tokens.
func TestDeletedSystemRecordsMakeRoom(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		disk.SetCapacity(32 << 20)
		tree := open(t, &Options{FS: disk, MemtableBytes: 1 << 20, Slices: 2})
		defer tree.Close()
		const hints = 100
		hint := func(i int, kind Kind, value []byte) []Record {
			dot := vclock.Dot{Stamp: 1, Actor: 1}
			if kind == Tombstone {
				dot.Stamp++
			}
			return []Record{{Token: FirstSystemToken, Key: key(i), Kind: kind, Min: dot, Max: dot, Value: value}}
		}
		for i := range hints {
			require.NoError(t, tree.Apply(hint(i, Value, incompressible(i, 40_000))))
		}
		n := fillUntilRefused(t, tree, noise)
		for i := range hints {
			require.NoError(t, tree.Apply(hint(i, Tombstone, nil)))
		}
		time.Sleep(time.Minute)
		require.NoError(t, tree.Put(key(n), noise(n)))
	})
}

// TestLogBorrowsFromTheReserve deletes on a volume on which nothing is free but what the reserve holds.
func TestLogBorrowsFromTheReserve(t *testing.T) {
	for _, policy := range []SyncPolicy{SyncAlways, SyncNever} {
		t.Run(policy.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem(1)
				tree := open(t, &Options{FS: disk, Sync: policy, MemtableBytes: 1 << 20})
				defer tree.Close()
				leaveOnlyTheReserve(t, disk, tree)
				long := make([]byte, 1000)
				for i := range 200 {
					require.NoError(t, tree.Delete(append(key(i), long...)), "delete %d", i)
					require.NoError(t, tree.ApplySync(nil), "delete %d", i)
				}
				require.GreaterOrEqual(t, tree.space.reserve.covers.Load(), tree.largestMemtableSize())
				require.NoError(t, tree.Flush())
			})
		})
	}
}

// leaveOnlyTheReserve fills the volume, as another program would, while the log has no space of its own.
func leaveOnlyTheReserve(t *testing.T, disk *vfs.Mem, tree *Tree) {
	t.Helper()
	beginBareSegment(t, tree)
	require.NoError(t, tree.log.ShrinkSegments())
	disk.SetCapacity(disk.Used())
}

// TestCloseGivesTheReserveToTheLog closes a tree that has acknowledged more than the reserve can lend.
func TestCloseGivesTheReserveToTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		options := &Options{FS: disk, Sync: SyncNever, MemtableBytes: 1 << 20}
		tree := open(t, options)
		defer tree.Close()
		leaveOnlyTheReserve(t, disk, tree)
		value := incompressible(0, 600_000)
		require.NoError(t, tree.Put(key(0), value))
		require.NoError(t, tree.Close())

		options.FS = disk.Strict()
		reopened := open(t, options)
		defer reopened.Close()
		requireGet(t, reopened, key(0), string(value))
	})
}

// TestAsyncWriterStaysWithinTheVolume writes at full speed until the volume is full, while the log waits for syncs.
func TestAsyncWriterStaysWithinTheVolume(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, size := range []int{8000, 300_000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem(1)
				disk.SetCapacity(16 << 20)
				options := &Options{Sync: SyncNever, MemtableBytes: 1 << 20, LogBufferBytes: 8 << 20, FS: vfs.Faulty(disk, func(op vfs.Op) error {
					if op.Kind.Syncs() {
						time.Sleep(5 * time.Millisecond)
					}
					return nil
				})}
				tree := open(t, options)
				defer tree.Close()
				value, accepted := incompressible(0, 300_000)[:size], 0
				for tree.Put(key(accepted), value) == nil {
					accepted++
				}
				require.ErrorIs(t, tree.Full(), ErrNoSpace)
				require.NoError(t, tree.Delete(key(0)))
				require.NoError(t, tree.Flush())
				require.NoError(t, tree.Close())

				reopened := open(t, options)
				defer reopened.Close()
				requireGet(t, reopened, key(accepted-1), string(value))
				require.NoError(t, reopened.Delete(key(1)))
				require.NoError(t, reopened.Flush())
			})
		})
	}
}

// TestReserveCoversOverfilledMemtable lets a writer fill a memtable far beyond its size while the log is held up.
// Another program takes all free space before that memtable is flushed.
func TestReserveCoversOverfilledMemtable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		var holding atomic.Bool
		logGoesOn, flushGoesOn := make(chan struct{}), make(chan struct{})
		tree := open(t, &Options{Sync: SyncNever, MemtableBytes: 1 << 20, FS: vfs.Faulty(disk, func(op vfs.Op) error {
			switch {
			case holding.Load() && op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".log"):
				<-logGoesOn
			case op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".table"):
				<-flushGoesOn
			}
			return nil
		})})
		defer tree.Close()
		synctest.Wait()
		holding.Store(true)
		for i := range 400 {
			assert.NoError(t, tree.Put(key(i), noise(i)))
			synctest.Wait()
		}
		close(logGoesOn)
		time.Sleep(time.Second)
		assert.NotNil(t, tree.newestImmutable())
		assert.GreaterOrEqual(t, tree.space.reserve.covers.Load(), int64(400*len(noise(0))))
		disk.SetCapacity(disk.Used())
		close(flushGoesOn)
		require.NoError(t, tree.awaitRunningFlush())
	})
}

// TestOpenLeavesRoomToFlush restarts without a reserve, on a volume that has room for a segment or a flush, but not both.
func TestOpenLeavesRoomToFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		tree := open(t, &Options{FS: disk, MemtableBytes: 1 << 20})
		for i := range 70 {
			require.NoError(t, tree.Put(key(i), noise(i)))
		}
		synctest.Wait()
		require.NoError(t, tree.log.RemovePreparedSegment())
		require.NoError(t, disk.SyncDir("db"))
		crashed := disk.Strict()
		require.NoError(t, tree.Close())
		_ = crashed.Remove(path.Join("db", base.ReserveName)) // It need not survive a crash.
		crashed.SetCapacity(crashed.Used() + 1300<<10)

		tree = open(t, &Options{FS: crashed, MemtableBytes: 1 << 20})
		defer tree.Close()
		time.Sleep(time.Minute)
		require.NoError(t, tree.Flush())
	})
}

// beginBareSegment has the log go on in a segment without space of its own, as it does when too little is free for one.
func beginBareSegment(t *testing.T, tree *Tree) {
	t.Helper()
	synctest.Wait()
	require.NoError(t, tree.log.ShrinkSegments())
	tree.space.reserve.released.Store(true)
	require.NoError(t, tree.flushAll(&rotationRequest{force: true}))
	tree.space.reserve.released.Store(false)
	synctest.Wait()
}

func systemRecord(i int) []Record {
	dot := vclock.Dot{Stamp: 1}
	return []Record{{Token: SystemToken, Key: key(i), Kind: Value, Min: dot, Max: dot, Value: incompressible(i, 50_000)}}
}

// TestLogGoesOnInThePreparedSegment fills the volume while all the space of the log is in its next segment.
func TestLogGoesOnInThePreparedSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		options := &Options{FS: disk, Sync: SyncNever, MemtableBytes: 1 << 20}
		tree := open(t, options)
		defer tree.Close()
		beginBareSegment(t, tree)
		disk.SetCapacity(disk.Used() + 70_000) // The second record is cut off in the bare segment.
		const records = 10
		for i := range records {
			require.NoError(t, tree.ApplySync(systemRecord(i)), "record %d", i)
		}

		options.FS = disk.CrashSynced()
		reopened := open(t, options)
		defer reopened.Close()
		require.EqualValues(t, records, reopened.Metrics().MemtableRecords+reopened.Metrics().Records)
	})
}

// TestRoomFileLendsAgain fills the volume long after a loan, which has left the room file nearly as large as it should be.
func TestRoomFileLendsAgain(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		disk.SetCapacity(16 << 20)
		tree := open(t, &Options{FS: disk, Sync: SyncNever, MemtableBytes: 1 << 20})
		defer tree.Close()
		fillUntilRefused(t, tree, noise)
		beginBareSegment(t, tree)
		require.NoError(t, tree.log.ShrinkSegments())
		time.Sleep(time.Minute) // The merges end.
		tree.space.releaseHeadroom()
		time.Sleep(2 * spaceCheckInterval) // The file is made anew, at just the size that is wanted.

		require.True(t, tree.space.releasePartOfHeadroom())
		time.Sleep(2 * spaceCheckInterval)
		disk.SetCapacity(disk.Used())
		require.NoError(t, tree.ApplySync(systemRecord(0)))
	})
}
