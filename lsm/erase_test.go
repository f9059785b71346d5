package lsm

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"path"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

const erasedMarker = "Zq8xV2mK7pLw4RtY"

// filesWithMarker lists the files under dir that contain erasedMarker. Compression leaves the first occurrence in
// each block as it is. The search uses a snapshot, so that it cannot miss a file that is renamed in the background.
func filesWithMarker(disk *vfs.Mem, dir string) []string {
	return searchForMarker(disk.CrashSynced(), dir)
}

func searchForMarker(fsys vfs.FS, dir string) (found []string) {
	names, _ := fsys.List(dir)
	for _, name := range names {
		name = path.Join(dir, name)
		info, _ := fsys.Stat(name)
		if info.Dir {
			found = append(found, searchForMarker(fsys, name)...)
		} else if f, err := fsys.Open(name); err == nil {
			b := make([]byte, info.Size)
			f.ReadAt(b, 0)
			f.Close()
			if bytes.Contains(b, []byte(erasedMarker)) {
				found = append(found, name)
			}
		}
	}
	return found
}

func TestEraseUnderWrites(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, configure := range map[string]func(*Options){
		"synced":       func(*Options) {},
		"asynchronous": func(o *Options) { o.Sync = SyncNever },
		"cold": func(o *Options) {
			o.ColdDir = "/cold"
			o.ColdBottom = true
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testEraseUnderWrites(t, configure) })
		})
	}
}

func testEraseUnderWrites(t *testing.T, configure func(*Options)) {
	const keys = 3000
	fsys := vfs.NewMem(1)
	var largestOutput atomic.Uint64
	o := pieceOptions(fsys, &largestOutput)
	configure(o)
	tree, err := Open("/db", o)
	require.NoError(t, err)
	defer tree.Close()
	random := rand.NewChaCha8([32]byte{})
	want := content{}
	put := func(key, prefix string) error {
		value := make([]byte, 10*testPiece/keys)
		random.Read(value)
		want[key] = prefix + string(value)
		return tree.Put([]byte(key), []byte(want[key]))
	}
	for i := range keys {
		require.NoError(t, put(fmt.Sprint("live", i), ""))
		if i%20 == 0 {
			require.NoError(t, put(fmt.Sprint("dead", i), erasedMarker))
		}
	}
	require.NoError(t, tree.DropRange(0, 1<<60))
	want = want.without(0, 1<<60)
	for i := 0; i < keys; i += 40 {
		require.NoError(t, put(fmt.Sprint("dead", i), ""))
		require.NoError(t, tree.Delete(fmt.Append(nil, "dead", i+20)))
		delete(want, fmt.Sprint("dead", i+20))
	}
	require.NotEmpty(t, filesWithMarker(fsys, "/"))

	var stop atomic.Bool
	var writer sync.WaitGroup
	writer.Go(func() {
		for i := 0; !stop.Load() && put(fmt.Sprint("live", i%keys), "") == nil; i++ {
			time.Sleep(50 * time.Microsecond)
		}
	})
	err = tree.Erase(t.Context(), EraseOptions{})
	left := filesWithMarker(fsys, "/")
	stop.Store(true)
	writer.Wait()
	require.NoError(t, err)
	require.Empty(t, left)
	require.Less(t, largestOutput.Load(), uint64(3*testPiece))
	want.exactly(t, "after Erase", tree)
}

func TestEraseWaitsForReadersAndRemovesQuarantinedFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := vfs.NewMem(1)
		tree, err := Open("/db", &Options{FS: fsys, ColdDir: "/cold", MemtableBytes: 1 << 20})
		require.NoError(t, err)
		defer tree.Close()
		require.NoError(t, tree.Put([]byte("k"), []byte(erasedMarker)))
		require.NoError(t, tree.Flush())
		synctest.Wait() // The old WAL segment may be recycled under a new name after Flush returns.
		for _, name := range filesWithMarker(fsys, "/") {
			require.NoError(t, fsys.Link(name, name+".damaged"))
		}
		next, stop := iter.Pull2(tree.Scan(0, math.MaxUint64))
		defer stop()
		next()
		require.NoError(t, tree.Delete([]byte("k")))

		// In the second call, the pinned table is no longer an input of any compaction.
		for range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			var awaited string
			err = tree.Erase(ctx, EraseOptions{Progress: func(_ float64, file string) { awaited = file }})
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Contains(t, filesWithMarker(fsys, "/"), awaited)
		}
		stop()
		require.NoError(t, tree.Erase(t.Context(), EraseOptions{}))
		require.Empty(t, filesWithMarker(fsys, "/"))
	})
}

func TestEraseFailsIfTheHorizonKeepsARecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree, err := Open("/db", &Options{FS: vfs.NewMem(1), Horizon: func(uint64) vclock.Dot { return vclock.Dot{} }})
		require.NoError(t, err)
		defer tree.Close()
		require.NoError(t, tree.Delete([]byte("k")))
		err = tree.Erase(t.Context(), EraseOptions{MustPurge: func(*Record) bool { return true }})
		require.ErrorContains(t, err, "cannot be purged")
	})
}

func TestEraseOnAFullVolume(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		v := fillVolume(t, func(n int) []byte {
			if n == 0 {
				return []byte(erasedMarker)
			}
			return noise(n)
		})
		require.NoError(t, v.tree.Delete(key(0)))
		require.NoError(t, v.tree.Erase(t.Context(), EraseOptions{}))
		require.Empty(t, filesWithMarker(v.Mem, "/"))

		v.onTableWrite(func(vfs.Op) { v.fillUp() })
		require.ErrorIs(t, v.tree.Erase(t.Context(), EraseOptions{}), ErrNoSpace)
		v.onTableWrite(func(vfs.Op) {})
		v.SetCapacity(1 << 30)
		require.NoError(t, v.tree.Erase(t.Context(), EraseOptions{}))
	})
}

func TestEraseTakesBackTheSpaceOfALateWALSegment(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		v := fillVolume(t, noise)
		v.SetCapacity(1 << 30)
		time.Sleep(time.Minute) // The tree notices the space, and finishes its own compactions.
		firstTable := ""
		retried := false
		v.onTableWrite(func(op vfs.Op) {
			needed := v.tree.space.claimed.Load()
			switch {
			case needed == 0 || retried || op.Name == firstTable:
			case firstTable == "":
				// The compaction has begun, and now fits only without the segment.
				firstTable = op.Name
				assert.NoError(t, v.tree.prepareSegment())
				v.SetCapacity(v.Used() + needed - 32<<10)
			default:
				retried = true
				v.SetCapacity(1 << 30)
			}
		})
		require.NoError(t, v.tree.Erase(t.Context(), EraseOptions{}))
		require.True(t, retried)
	})
}

func TestEraseUsesTheSpaceOfUnusedWALSegments(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		v := fillVolume(t, noise)
		e := &erasure{t: v.tree}
		_, err := e.replaceLog()
		require.NoError(t, err)
		synctest.Wait()
		require.NoError(t, v.tree.prepareSegment())

		needed := v.tree.space.freeBytes() + v.tree.space.fileBytes.Load() + 1
		require.NoError(t, e.ensureSpace(needed))
		require.GreaterOrEqual(t, v.tree.space.freeBytes(), needed)
		require.ErrorIs(t, e.ensureSpace(2*needed), ErrNoSpace)

		// The WAL must still be able to start its next segment.
		require.NoError(t, v.tree.Delete(key(0)))
		require.NoError(t, v.tree.Flush())
	})
}

func TestEraseWithDropsCheckpointsAndCrashes(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		var largestOutput atomic.Uint64
		tree := open(t, pieceOptions(disk, &largestOutput))
		defer tree.Close()
		require.NoError(t, tree.Put([]byte("dead"), []byte(erasedMarker)))
		want := content{}
		// Erase reports progress at least once for each chunk. Further reports depend on the automatic compactions.
		const chunks = 16
		for i := range 300 {
			value := incompressible(i, chunks*testPiece/300)
			want[string(key(i))] = string(value)
			require.NoError(t, tree.Put(key(i), value))
		}
		require.NoError(t, tree.Delete([]byte("dead")))

		var steps uint64
		err := tree.Erase(t.Context(), EraseOptions{Progress: func(float64, string) {
			steps++
			if steps%3 != 0 || steps > 24 {
				return
			}
			at := fmt.Sprint("step", steps)
			if steps%9 == 0 {
				require.NoError(t, tree.DropRange(steps<<59, (steps+1)<<59))
				want = want.without(steps<<59, (steps+1)<<59)
				require.NoError(t, tree.Checkpoint("/"+at))
				want.restored(t, at, disk, "/"+at)
			}
			crashed := disk.Crash(steps)
			reopened := open(t, pieceOptions(crashed, &largestOutput))
			defer reopened.Close()
			require.NoError(t, reopened.Erase(t.Context(), EraseOptions{}))
			require.Empty(t, filesWithMarker(crashed.Strict(), tree.dir))
			want.exactly(t, at, reopened)
		}})
		require.NoError(t, err)
		require.Greater(t, steps, uint64(9))
		require.Empty(t, filesWithMarker(disk.Strict(), tree.dir))
		want.exactly(t, "after Erase", tree)
	})
}
