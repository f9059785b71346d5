package lsm

import (
	"io/fs"
	"math"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// TestUnreadableTableIsKept: a watched tree gives a table up only when told to, and only if it has failed ever since.
func TestUnreadableTableIsKept(t *testing.T) {
	for name, fault := range map[string]struct {
		kind vfs.Kind
		err  error
	}{
		"reads":             {vfs.OpRead, syscall.EIO},
		"opens":             {vfs.OpOpen, syscall.EIO},
		"listed but absent": {vfs.OpOpen, fs.ErrNotExist},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk, c := damagedDisk(t, 60)
				bad := filesOf(t, disk, "db", ".table")[1]
				var broken atomic.Bool
				o := isolating(vfs.Faulty(disk, func(op vfs.Op) error {
					if broken.Load() && op.Kind == fault.kind && op.Name == bad {
						return fault.err
					}
					return nil
				}))
				o.CacheBytes = -1
				o.MaxOpenFiles = 1
				o.pick = neverPick
				tree := open(t, o)
				var rereads atomic.Int64
				tree.KeepUnreadableTables(func() { rereads.Add(1) })
				failFor := func(d time.Duration) UnreadableTable {
					broken.Store(true)
					for k := range c {
						_, _, err := tree.Get([]byte(k))
						require.NotErrorIs(t, err, ErrCorrupt)
					}
					time.Sleep(d)
					tables := tree.DiskReport().Unreadable
					require.Len(t, tables, 1)
					return tables[0]
				}

				first := failFor(time.Hour)
				require.Equal(t, bad, first.Name)
				require.Greater(t, first.FailingFor, 59*time.Minute)
				require.InDelta(t, 100, rereads.Load(), 20)
				require.Empty(t, tree.Damaged())
				readable := 0
				for _, err := range tree.SalvageReadable(0, math.MaxUint64) {
					require.NoError(t, err)
					readable++
				}
				require.True(t, 0 < readable && readable < len(c), "%d of %d", readable, len(c))

				broken.Store(false)
				c.whole(t, "at once", tree)
				time.Sleep(maxRereadDelay)
				require.Empty(t, tree.DiskReport().Unreadable)

				second := failFor(time.Minute)
				require.NoError(t, tree.GiveUpTable(first))
				require.Empty(t, tree.Damaged(), "it was readable in between")
				require.NoError(t, tree.GiveUpTable(second))
				require.Len(t, tree.Damaged(), 1)
				require.Empty(t, tree.DiskReport().Unreadable)

				broken.Store(false)
				require.NoError(t, tree.Close())
				require.Equal(t, []string{bad + base.DamagedSuffix}, filesOf(t, disk, "db", base.DamagedSuffix))
				require.NoError(t, disk.Rename(bad+base.DamagedSuffix, bad))
				tree = open(t, isolating(disk))
				require.Positive(t, c.truthful(t, "put back", tree), "a table that has left the manifest never returns")
				require.NoError(t, tree.Close())
			})
		})
	}
}

// TestCompactionsAvoidUnreadableTable: one bad table does not stop the compactions of other tables, and so the writes.
func TestCompactionsAvoidUnreadableTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, c := damagedDisk(t, 60)
		bad := filesOf(t, disk, "db", ".table")[1]
		var broken atomic.Bool
		tree := open(t, small(vfs.Faulty(disk, func(op vfs.Op) error {
			if broken.Load() && op.Kind == vfs.OpRead && op.Name == bad {
				return syscall.EIO
			}
			return nil
		})))
		broken.Store(true)
		for i := range 2 * maxRuns {
			c = c.plus(fill(t, tree, 1000+10*i, 10))
			require.NoError(t, tree.Flush())
			time.Sleep(time.Second)
		}
		require.Contains(t, filesOf(t, disk, "db", ".table"), bad)
		broken.Store(false)
		c.whole(t, "readable again", tree)
		require.NoError(t, tree.Close())
	})
}

// TestScrubReportsOneFailedOpen: a volume that fails every open yields one error, not one for each table.
func TestScrubReportsOneFailedOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, _ := damagedDisk(t, 60)
		var broken atomic.Bool
		o := small(vfs.Faulty(disk, func(op vfs.Op) error {
			if broken.Load() && op.Kind == vfs.OpOpen && isTable(op) {
				return syscall.EIO
			}
			return nil
		}))
		o.MaxOpenFiles = 1
		o.pick = neverPick
		tree := open(t, o)
		defer tree.Close()
		synctest.Wait()
		broken.Store(true)
		err := tree.Scrub(t.Context())
		require.ErrorIs(t, err, syscall.EIO)
		require.Equal(t, 1, strings.Count(err.Error(), "opening a table"))
	})
}

// emptyMountPoint shows empty directories while its volume is not mounted.
type emptyMountPoint struct {
	vfs.FS
	isUnmounted *atomic.Bool
}

func (m emptyMountPoint) List(dir string) ([]string, error) {
	if m.isUnmounted.Load() {
		return nil, nil
	}
	return m.FS.List(dir)
}

// TestEmptyMountPointLosesNoTable: reads meet the empty directory before the periodic check of the files does.
func TestEmptyMountPointLosesNoTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, c := damagedDisk(t, 60)
		var isUnmounted atomic.Bool
		o := isolating(emptyMountPoint{isUnmounted: &isUnmounted, FS: vfs.Faulty(disk, func(op vfs.Op) error {
			if isUnmounted.Load() && op.Kind == vfs.OpOpen {
				return fs.ErrNotExist
			}
			return nil
		})})
		o.CacheBytes = -1
		o.MaxOpenFiles = 1
		o.pick = neverPick
		tree := open(t, o)
		synctest.Wait()
		isUnmounted.Store(true)
		for k := range c {
			_, _, err := tree.Get([]byte(k))
			require.NotErrorIs(t, err, ErrCorrupt)
		}
		require.NotEmpty(t, tree.unreadable.list())
		time.Sleep(time.Second)
		isUnmounted.Store(false)
		c.whole(t, "mounted again", tree)
		require.NoError(t, tree.Close())
	})
}
