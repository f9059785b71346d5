package lsm

import (
	"context"
	"io/fs"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// TestScrub flips bits in tables that nobody reads.
func TestScrub(t *testing.T) {
	disk, c := damagedDisk(t, 60)
	for _, name := range filesOf(t, disk, "db", ".table") {
		info, err := disk.Stat(name)
		require.NoError(t, err)
		for at := int64(0); at < info.Size; at += 71 {
			bad := disk.CrashSynced()
			o := isolating(bad)
			o.pick = neverPick
			tree := open(t, o)
			require.NoError(t, tree.Scrub(context.Background()))
			require.NoError(t, bad.Corrupt(name, at, 1))
			require.ErrorIs(t, tree.Scrub(context.Background()), ErrCorrupt)
			if at >= base.HeaderBytes && at < filterOffset(t, disk, name) {
				require.Len(t, tree.Damaged(), 1)
				require.Positive(t, c.truthful(t, name, tree))
			} else {
				require.Empty(t, tree.Damaged(), "the first scrub has loaded the index")
				c.whole(t, name, tree)
			}
			require.NoError(t, tree.Scrub(context.Background()))
			m := tree.Metrics()
			require.Equal(t, uint64(3), m.Scrubs)
			require.Equal(t, uint64(1), m.SetAside)
			require.NoError(t, tree.Close())
			require.ErrorIs(t, tree.Scrub(context.Background()), ErrClosed)
		}
	}
	alone := open(t, small(disk))
	require.NoError(t, disk.Corrupt(filesOf(t, disk, "db", ".table")[0], 100, 1))
	require.ErrorIs(t, alone.Scrub(context.Background()), ErrCorrupt)
	require.Empty(t, alone.Damaged())
	require.NoError(t, alone.Close())
}

// TestScrubLoop lets the background find damage at its pace, in virtual time.
func TestScrubLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		o := isolating(disk)
		o.pick = neverPick
		o.MemtableBytes = 16 << 20
		o.ScrubBytesPerSecond = 1000
		o.Compression, o.maxTableBytes = NoCompression, maxTableBytes
		tree := open(t, o)
		synctest.Wait()
		require.Equal(t, uint64(1), tree.Metrics().Scrubs, "nothing to read")
		for i := range 1000 {
			require.NoError(t, tree.Put(key(i), make([]byte, 1000)))
		}
		require.NoError(t, tree.Flush())
		bytes := tree.Metrics().TableBytes
		last := filesOf(t, disk, "db", ".table")[1]
		require.NoError(t, disk.Corrupt(last, 1000, 1))
		time.Sleep(scrubPause)
		time.Sleep(time.Duration(bytes/1000) * time.Second / 2)
		synctest.Wait()
		require.Empty(t, tree.Damaged(), "it is not there yet")
		require.InDelta(t, bytes/2, tree.Metrics().ScrubbedBytes, 600<<10)
		time.Sleep(time.Duration(bytes/1000+1) * time.Second)
		synctest.Wait()
		require.Len(t, tree.Damaged(), 1)

		// A caller's scrub ends with its context, and with the tree.
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		require.ErrorIs(t, tree.Scrub(ctx), context.DeadlineExceeded)
		ended := make(chan error, 1)
		go func() { ended <- tree.Scrub(context.Background()) }()
		synctest.Wait()
		require.NoError(t, tree.Close())
		require.ErrorIs(t, <-ended, ErrClosed)
	})
}

// TestPin keeps a table readable that a compaction has replaced.
func TestPin(t *testing.T) {
	disk, _ := damagedDisk(t, 60)
	tree := open(t, small(disk))
	v := tree.acquireVersion(0)
	var ids []uint64
	for f := range v.tables() {
		ids = append(ids, f.ID)
	}
	tree.releaseVersion(v, 0)
	f := tree.pinTable(ids[0])
	require.NoError(t, tree.Compact(context.Background()))
	require.Nil(t, tree.pinTable(ids[0]))
	require.NoError(t, tree.discardUnusedTables())
	require.Contains(t, filesOf(t, disk, "db", ".table"), f.name())
	r, err := f.open()
	require.NoError(t, err)
	it := r.Iter(0, math.MaxUint64)
	require.True(t, it.Next())
	require.NoError(t, it.Close())
	require.NoError(t, r.release())
	tree.unpin(f)
	require.NoError(t, tree.discardUnusedTables())
	require.Eventually(t, func() bool { // the background may have been faster, and be about to remove it
		return !slices.Contains(filesOf(t, disk, "db", ".table"), f.name())
	}, time.Minute, time.Millisecond)
	require.NoError(t, tree.Close())
}

// TestScrubResumes: a tree that never runs for as long as a scrub takes is verified all the same,
// whether it is closed or killed, and no faster than its rate.
func TestScrubResumes(t *testing.T) {
	const rate, life = 100, 25 * time.Minute
	for _, killed := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			disk := vfs.NewMem(1)
			var read atomic.Int64
			var log strings.Builder
			options := func(rate int64) *Options {
				return &Options{Compression: NoCompression, Slices: 32, pick: neverPick, ScrubBytesPerSecond: rate,
					Logger: slog.New(slog.NewTextHandler(&log, nil)),
					FS: vfs.Faulty(disk, func(op vfs.Op) error {
						if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
							read.Add(op.Len)
						}
						return nil
					})}
			}
			tree := open(t, options(0))
			for i := range 500 {
				require.NoError(t, tree.Put(key(i), make([]byte, 1000)))
			}
			require.NoError(t, tree.Flush())
			all := tree.Metrics().TableBytes
			require.NoError(t, tree.Close())
			read.Store(0)
			tree = open(t, options(rate))
			time.Sleep(samplingInterval - time.Second) // which reads too
			require.Less(t, read.Load(), int64(samplingInterval.Seconds())*rate+2000)
			require.NoError(t, tree.Close())

			scrubbed := uint64(0)
			for lives, done := 0, false; !done; lives++ {
				require.Less(t, lives, 6)
				tree := open(t, options(rate))
				time.Sleep(life)
				m := tree.Metrics()
				scrubbed, done = scrubbed+m.ScrubbedBytes, m.Scrubs > 0
				after := disk
				if killed {
					after = disk.CrashSynced()
				}
				require.NoError(t, tree.Close())
				disk = after
			}
			require.Greater(t, scrubbed, all*99/100)
			require.Greater(t, all, uint64(3*rate*life.Seconds()))
			require.Contains(t, log.String(), "no damage in the tables that were left", "it does not vouch for the others")
			_, err := disk.Stat("db/scrub")
			require.ErrorIs(t, err, fs.ErrNotExist)
		})
	}
}

// TestScrubPassesOver: tables that cannot be opened are no damage, and do not keep the scrub from
// those after them.
func TestScrubPassesOver(t *testing.T) {
	for name, x := range map[string]struct {
		hits func(vfs.Op) bool
		err  error
	}{
		"the cold volume is gone": {func(op vfs.Op) bool { return op.Kind == vfs.OpOpen || op.Kind == vfs.OpList }, fs.ErrNotExist},
		"no permission":           {func(op vfs.Op) bool { return op.Kind == vfs.OpOpen }, fs.ErrPermission},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk, _ := bottomDisk(t)
				o := cooling(disk)
				o.pick = neverPick
				tree := open(t, o)
				require.NoError(t, tree.moveColdTables())
				require.NoError(t, tree.Flush())
				require.NoError(t, tree.Close())

				var (
					out atomic.Bool
					log strings.Builder
				)
				o.FS = vfs.Faulty(disk, func(op vfs.Op) error {
					if out.Load() && strings.HasPrefix(op.Name, "cold/") && x.hits(op) {
						return x.err
					}
					return nil
				})
				o.MaxOpenFiles, o.ScrubBytesPerSecond, o.Logger = 1, 1<<20, slog.New(slog.NewTextHandler(&log, nil))
				tree = open(t, o)
				time.Sleep(scrubPause / 2)
				out.Store(true)
				time.Sleep(scrubPause)
				require.EqualValues(t, 2, tree.Metrics().Scrubs)

				hot := filesOf(t, disk, "db", ".table")
				require.NoError(t, disk.Corrupt(hot[0], 100, 1))
				err := tree.Scrub(t.Context())
				require.ErrorIs(t, err, ErrCorrupt)
				require.ErrorIs(t, err, x.err)
				require.Len(t, tree.Damaged(), 1)
				require.NoError(t, tree.Close())
				require.Contains(t, log.String(), "scrub could not read all tables")
				require.NotContains(t, log.String(), "scrub found damage")
			})
		})
	}
}
