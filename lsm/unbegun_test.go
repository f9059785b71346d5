package lsm

import (
	"bytes"
	"log/slog"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

// firstGroupAt is the offset of a segment's first group.
const firstGroupAt = base.HeaderBytes + 12

// failFirstGroup fills a memtable, and fails the sync with which the next one's segment begins. It
// returns the disk with its page cache, what was acknowledged, and that segment.
func failFirstGroup(t *testing.T) (disk *vfs.Mem, c content, segment uint64) {
	disk, c = vfs.NewMem(1), content{}
	var armed atomic.Bool
	var doomed atomic.Pointer[string]
	tree := open(t, small(vfs.Faulty(disk, func(op vfs.Op) error {
		if armed.Load() && op.Kind == vfs.OpWrite && op.Off == firstGroupAt && strings.HasSuffix(op.Name, ".log") {
			doomed.Store(&op.Name)
		}
		if name := doomed.Load(); name != nil && op.Kind.Syncs() && op.Name == *name {
			return &vfs.SyncError{Pages: vfs.PagesKept, Err: vfs.ErrInjected}
		}
		return nil
	})))
	armed.Store(true)
	for i := 0; ; i++ {
		value := incompressible(i, 3000)
		if err := tree.Put(key(i), value); err != nil {
			break
		}
		c[string(key(i))] = string(value)
	}
	require.ErrorIs(t, tree.Close(), vfs.ErrInjected)
	segment, _ = base.ParseLogName(path.Base(*doomed.Load()))
	return disk, c, segment
}

// TestFailedFirstGroup restarts a tree after the sync of a segment's first group has failed, and cuts
// the power once the full memtable is flushed. The manifest must not have come to name that segment.
func TestFailedFirstGroup(t *testing.T) {
	for _, volume := range []string{"with room", "full"} {
		t.Run(volume, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk, c, _ := failFirstGroup(t)
				tree := open(t, small(vfs.Faulty(disk, func(op vfs.Op) error {
					if volume == "full" && op.Kind == vfs.OpCreate && strings.HasSuffix(op.Name, ".log") {
						return vfs.ErrNoSpace
					}
					return nil
				})))
				defer tree.Close()
				require.NoError(t, tree.awaitRunningFlush())
				synctest.Wait()
				require.NotZero(t, tree.Metrics().Flushes)

				var log bytes.Buffer
				o := small(disk.Strict())
				o.Logger = slog.New(slog.NewTextHandler(&log, nil))
				rebooted := open(t, o)
				c.exactly(t, "after the reboot", rebooted)
				require.NoError(t, rebooted.Close())
				require.Empty(t, log.String())
			})
		})
	}
}

// nameEmptySegment gives a disk as releases up to 0.5.0 left it after a failed sync, a restart and a reboot.
func nameEmptySegment(t *testing.T) (disk *vfs.Mem, c content, name string) {
	disk, c, segment := failFirstGroup(t)
	o, err := small(disk).withDefaults()
	require.NoError(t, err)
	lock, err := disk.Lock("db/" + base.LockName)
	require.NoError(t, err)
	tree, err := openLocked("db", o, lock)
	require.NoError(t, err)
	tree.active.Load().first = segment
	broken := brokenRules(func() {
		tree.start()
		require.NoError(t, tree.awaitRunningFlush())
	})
	if invariants.Enabled {
		require.Equal(t, []string{"log-with-memtable"}, broken)
	}
	c = c.plus(fill(t, tree, 1000, 10))
	rebooted := disk.Strict()
	require.NoError(t, tree.Close())
	return rebooted, c, path.Join("db", base.LogName(segment))
}

// TestEmptyFirstSegment opens such a disk. All is there, and the doubt that remains is told.
func TestEmptyFirstSegment(t *testing.T) {
	disk, c, name := nameEmptySegment(t)
	report, err := CheckFS(disk, "db")
	require.NoError(t, err)
	require.Len(t, report.Problems, 1)

	replicated := open(t, isolating(disk.Strict()))
	require.Len(t, replicated.Damaged(), 1)
	require.NoError(t, replicated.Healed(replicated.Damaged()...))
	c.exactly(t, "healed", replicated)
	require.NoError(t, replicated.Close())

	var log bytes.Buffer
	cuts := newCutter(disk, map[finding]bool{})
	cuts.running.Store(true)
	o := small(vfs.Faulty(disk, cuts.cut))
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	tree := open(t, o)
	c.exactly(t, "opened", tree)
	require.NoError(t, tree.Close())
	require.Contains(t, log.String(), name)
	report, err = CheckFS(disk, "db")
	require.NoError(t, err)
	require.Empty(t, report.Problems)

	for _, cut := range cuts.mu.outcomes {
		tree := open(t, small(cut.disk))
		c.exactly(t, cut.at, tree)
		require.NoError(t, tree.Close())
	}
}

// TestEmptyFirstSegmentOnFullVolume opens such a disk where no file can be made, twice, and goes on when there is room.
func TestEmptyFirstSegmentOnFullVolume(t *testing.T) {
	for _, options := range []func(vfs.FS) *Options{small, isolating} {
		synctest.Test(t, func(t *testing.T) {
			disk, c, _ := nameEmptySegment(t)
			var full atomic.Bool
			full.Store(true)
			o := options(vfs.Faulty(disk, func(op vfs.Op) error {
				if full.Load() && (op.Kind == vfs.OpCreate || op.Kind == vfs.OpRename) {
					return vfs.ErrNoSpace
				}
				return nil
			}))
			require.NoError(t, open(t, o).Close())
			tree := open(t, o)
			defer tree.Close()
			require.Equal(t, o.Isolate, len(tree.Damaged()) > 0)
			require.NoError(t, tree.Healed(tree.Damaged()...))
			c.exactly(t, "on the full volume", tree)

			full.Store(false)
			time.Sleep(2 * retryAfter)
			c = c.plus(fill(t, tree, 2000, 10))
			require.NoError(t, tree.Flush())
			report, err := CheckFS(disk.Strict(), "db")
			require.NoError(t, err)
			require.Empty(t, report.Problems)
			rebooted := open(t, small(disk.Strict()))
			defer rebooted.Close()
			c.exactly(t, "with room", rebooted)
		})
	}
}

// TestLostFirstSegmentIsDamage takes acknowledged groups from the log's first segment, while a later
// segment goes on. That must not pass for a segment that never had any.
func TestLostFirstSegmentIsDamage(t *testing.T) {
	disk := vfs.NewMem(1)
	tree := open(t, small(disk))
	fill(t, tree, 0, 10)
	require.NoError(t, tree.Flush())
	name := path.Join("db", base.LogName(tree.manifest.State().LogFrom))
	fill(t, tree, 10, 200)
	require.NoError(t, tree.Close())
	tree = open(t, small(disk))
	fill(t, tree, 300, 2)
	require.NoError(t, tree.Close())

	size := len(contentOf(t, disk, name))
	for _, lost := range []int{wal.GroupHeaderBytes, 4096, size - firstGroupAt} {
		damaged := disk.Strict()
		f, err := damaged.OpenReadWrite(name)
		require.NoError(t, err)
		_, err = f.WriteAt(make([]byte, lost), firstGroupAt)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		_, err = Open("db", small(damaged))
		require.ErrorIs(t, err, ErrCorrupt, "%d bytes", lost)
	}
}
