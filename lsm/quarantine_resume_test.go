package lsm

import (
	"fmt"
	"maps"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

// A faultyCopy fails a disk while a damaged table is copied beside writes, and keeps what a crash would leave at each step.
type faultyCopy struct {
	*blockyTable
	deleted [][]byte
	// fault returns the error for an operation, or nil. It takes effect failures times, after skip times without.
	fault          func(vfs.Op) error
	skip, failures int

	sync.Mutex
	struck bool
	acked  content
	met    map[string]bool
	images []faultyCopyImage
}

type faultyCopyImage struct {
	at    string
	disk  *vfs.Mem
	acked content
}

// newFaultyCopy returns a corrupt table with tombstones whose values are in an older table.
func newFaultyCopy(t *testing.T) *faultyCopy {
	x := &faultyCopy{blockyTable: &blockyTable{disk: vfs.NewMem(1)}, acked: content{}, met: map[string]bool{}}
	tree := open(t, x.options())
	fill(t, tree, 0, 30)
	require.NoError(t, tree.Flush())
	for i := range 30 {
		require.NoError(t, tree.Delete(key(i)))
		x.deleted = append(x.deleted, key(i))
	}
	x.content = fill(t, tree, 30, 60)
	require.NoError(t, tree.Flush())
	require.NoError(t, tree.Close())
	x.name = filesOf(t, x.disk, "db", ".table")[1]
	x.corrupt(t, key(1))
	return x
}

func (x *faultyCopy) hook(t *testing.T, op vfs.Op) error {
	x.Lock()
	defer x.Unlock()
	if x.struck && op.Kind.Changes() {
		for i, disk := range []*vfs.Mem{x.disk.Strict(), x.disk.Crash(op.N), copyOfPageCache(t, x.disk)} {
			if id := fmt.Sprint(fingerprint(disk), len(x.acked)); !x.met[id] {
				x.met[id] = true
				x.images = append(x.images, faultyCopyImage{fmt.Sprintf("%v outcome %d", op, i), disk, maps.Clone(x.acked)})
			}
		}
	}
	err := x.fault(op)
	if err == nil || x.failures == 0 {
		return nil
	}
	if x.skip > 0 {
		x.skip--
		return nil
	}
	x.failures--
	x.struck = true
	return err
}

func (x *faultyCopy) put(t *testing.T, tree *Tree, i int) {
	if err := tree.Put(key(i), []byte("new")); err != nil {
		require.ErrorIs(t, err, ErrReadOnly)
		return
	}
	x.Lock()
	defer x.Unlock()
	x.acked[string(key(i))] = "new"
}

// run lets a write and a flush overtake the copy, which the tree or a compaction has begun.
func (x *faultyCopy) run(t *testing.T, at string, byCompaction bool) {
	tree := open(t, x.options())
	defer tree.Close()
	synctest.Wait()
	resumed := make(chan struct{})
	hook := func(op vfs.Op) error { return x.hook(t, op) }
	x.blockyTable.fault.Store(new(func(op vfs.Op) error {
		if op.Kind != vfs.OpOpen || op.Name != x.name || len(tree.quarantineLock) == 0 {
			return nil
		}
		x.blockyTable.fault.Store(&hook)
		<-resumed
		return nil
	}))
	var wg sync.WaitGroup
	wg.Go(func() {
		if byCompaction {
			_ = tree.Compact(t.Context())
		} else {
			_, _, _ = tree.Get(key(1))
		}
	})
	synctest.Wait()
	x.put(t, tree, 100)
	_ = tree.Flush()
	close(resumed)
	synctest.Wait()
	for i := range 3 {
		x.put(t, tree, 101+i)
		time.Sleep(3 * time.Second)
	}
	time.Sleep(2 * resumesWithin)
	wg.Wait()
	x.blockyTable.fault.Store(nil)
	time.Sleep(2 * resumesWithin)

	require.NoError(t, tree.Put(key(200), nil), at)
	require.Len(t, tree.Damaged(), 1, at)
	x.check(t, at, tree, x.acked)
	require.NoError(t, tree.Close(), at)
	for _, image := range append(x.images, faultyCopyImage{"the end", x.disk.Strict(), x.acked}) {
		at := at + ", " + image.at
		tree, err := Open("db", blockyOptions(image.disk))
		require.NoError(t, err, at)
		x.check(t, at, tree, image.acked)
		require.NoError(t, tree.Close(), at)
		requireTidy(t, at, image.disk)
	}
}

func (x *faultyCopy) check(t *testing.T, at string, tree *Tree, acked content) {
	acked.whole(t, at, tree)
	require.LessOrEqual(t, x.content.truthful(t, at, tree), maxKeysNearBlock, at)
	for _, k := range x.deleted {
		_, found, _ := tree.Get(k)
		require.False(t, found, "%s: %s has returned", at, k)
	}
}

// TestResumeDuringCopy fails the log, the manifest or a table at each operation of a damaged table's copy.
func TestResumeDuringCopy(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	failSyncs := func(pages vfs.Pages) func(vfs.Op) error {
		return func(op vfs.Op) error {
			if op.Kind.Syncs() && op.Kind != vfs.OpSyncDir {
				return &vfs.SyncError{Pages: pages, Err: syscall.EIO}
			}
			return nil
		}
	}
	readOnly := func(op vfs.Op) error {
		if op.Kind.Changes() && op.Kind != vfs.OpSyncDir {
			return syscall.EROFS
		}
		return nil
	}
	for name, fault := range map[string]func(vfs.Op) error{
		"pages dropped": failSyncs(vfs.PagesDropped), "pages kept": failSyncs(vfs.PagesKept), "read-only": readOnly,
	} {
		for _, byCompaction := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/compaction ", byCompaction), func(t *testing.T) {
				runs, images := 0, 0
				// The quick run tries each sync only with kept pages, where a failed edit is most likely to be found.
				step := sized(1, 1, 5)
				if name == "pages kept" {
					step = 1
				}
				for _, failures := range []int{1, 3}[:sized(2, 2, 1)] {
					for skip, struck := 0, true; struck; skip += step {
						synctest.Test(t, func(t *testing.T) {
							x := newFaultyCopy(t)
							x.fault = fault
							x.skip = skip
							x.failures = failures
							x.run(t, fmt.Sprint("skip ", skip, ", failures ", failures), byCompaction)
							struck = x.struck
							images += len(x.images)
						})
						runs++
					}
				}
				t.Logf("%d runs, %d crashes", runs, images)
				require.Positive(t, images)
			})
		}
	}
}
