//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

// TestSimPowerCutKeepsDirectory: the directories that Open made are as durable
// as what was acknowledged in them.
func TestSimPowerCutKeepsDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		for round, dir := range []string{"/deep/in/node", "/deep/in/node", "/deep/other"} {
			db, err := kvstore.Open(dir, &kvstore.Options{FS: disk})
			require.NoError(t, err)
			launch.AwaitReady(t, db)
			if round == 1 {
				it, err := db.Get(ctx, "k")
				require.NoError(t, err)
				require.Equal(t, "v", string(it.Value))
			}
			_, err = db.Put(ctx, "k", []byte("v"))
			require.NoError(t, err)
			disk = disk.Strict()
			_ = db.Close()
		}
	})
}

// TestSimPowerCut: the power fails everywhere while clients write, again and
// again and at any moment. What was acknowledged is there afterwards.
func TestSimPowerCut(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.RunFewSeeds(t, 8, func(t *testing.T, seed uint64) {
				o := &kvtest.Options{Nodes: nodes, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 1 << 20 }}
				sim.Run(t, seed, o, func(c *kvtest.Cluster) {
					sim.AwaitMembers(c, nodes)
					c.Settle()
					w := &sim.RandomClients{C: c, Keys: 50, ThinkTime: 10 * time.Millisecond}
					for i := range nodes {
						w.Nodes = append(w.Nodes, i)
					}
					w.Start(8)
					defer w.Stop()
					draw := rand.New(rand.NewPCG(seed, 3))
					for range 3 {
						time.Sleep(time.Duration(draw.Int64N(int64(300 * time.Millisecond))))
						for i := range nodes {
							c.Crash(i)
						}
						for i := range nodes {
							c.Restart(i)
						}
						c.Ready()
					}
					w.Stop()
					require.NotZero(c.T, w.OK[check.Put].Load())
					c.Check()
				})
			})
		})
	}
}

// TestLogFailsBeforeStamp: the first write after a pause syncs the clock's ceiling. If the log
// fails under that, nothing of the write was begun.
func TestLogFailsBeforeStamp(t *testing.T) {
	for name, write := range map[string]func(*kvstore.DB) error{
		"put":    func(db *kvstore.DB) error { _, err := db.Put(ctx, "a", nil); return err },
		"delete": func(db *kvstore.DB) error { return db.Delete(ctx, "a") },
		"count":  func(db *kvstore.DB) error { return db.Counter("a").Add(ctx, 1) },
		"update": func(db *kvstore.DB) error {
			_, err := db.Update(ctx, "a", func(kvstore.Item) ([]byte, error) { return nil, nil })
			return err
		},
		"apply": func(db *kvstore.DB) error {
			var b kvstore.Batch
			b.Put("a", nil)
			b.Put("b", nil)
			return db.Apply(ctx, &b)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var broken atomic.Bool
				disk := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
					if broken.Load() && op.Kind == vfs.OpSyncData {
						return syscall.EIO
					}
					return nil
				})
				db, err := kvstore.Open("d", &kvstore.Options{FS: disk, MemoryBytes: 1 << 20})
				require.NoError(t, err)
				require.NoError(t, db.Ready(ctx))
				synctest.Wait()
				broken.Store(true)
				for range 2 {
					err = write(db)
					require.ErrorIs(t, err, kvstore.ErrReadOnly)
					require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%v", err)
				}
				require.ErrorIs(t, db.Close(), kvstore.ErrReadOnly)
			})
		})
	}
}

// TestSimOutOfDescriptors: a node that could open no file for a while, in which its log filled and an
// epoch was proposed, takes part again by itself.
func TestSimOutOfDescriptors(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, policy := range []kvstore.SyncPolicy{kvstore.SyncAlways, kvstore.SyncEvery(time.Second)} {
		var exhausted atomic.Bool
		configure := func(i int, o *kvstore.Options) {
			o.MemoryBytes, o.Sync = 4<<20, policy
			o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
				if i == 2 && exhausted.Load() && (op.Kind == vfs.OpOpen || op.Kind == vfs.OpCreate || op.Kind == vfs.OpSyncDir) {
					return vfs.ErrExhausted
				}
				return nil
			})
		}
		sim.Run(t, 1, &kvtest.Options{Nodes: 3, Configure: configure}, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			db, value := c.Node(0).DB(), make([]byte, 16<<10)
			exhausted.Store(true)
			for i := range 150 {
				_, err := db.Put(ctx, fmt.Sprint("key", i), value)
				require.NoError(c.T, err)
				time.Sleep(100 * time.Millisecond)
			}
			require.Error(c.T, c.Node(2).DB().Health(ctx))
			time.AfterFunc(5*time.Second, func() { exhausted.Store(false) })
			for _, err := range db.Change(ctx, kvstore.Change{Weights: map[string]float64{"n0": 2}}) {
				require.NoError(c.T, err)
			}
			time.Sleep(time.Minute)
			_, err := db.Put(ctx, "last", nil, kvstore.All)
			require.NoError(c.T, err)
			require.NoError(c.T, c.Node(2).DB().Health(ctx))
			sim.RequireSameRecords(c, 0, 2)
		})
	}
}

// TestOpenFilesStay runs a node where files that are open can be neither renamed nor removed:
// on Windows.
func TestOpenFilesStay(t *testing.T) {
	effort.SkipInQuickRun(t)
	disk := vfstest.Windows(vfs.NewMem(1))
	options := &kvstore.Options{FS: disk, MemoryBytes: 1 << 20}
	written := 0
	holds := func(db *kvstore.DB) {
		for i := range written {
			it, err := db.Get(ctx, fmt.Sprint("key", i))
			require.NoError(t, err)
			require.Len(t, it.Value, 1000)
		}
	}
	for start := range 3 {
		db := launch.Open(t, "node", options)
		launch.AwaitReady(t, db)
		holds(db)
		for range 1000 {
			_, err := db.Put(ctx, fmt.Sprint("key", written), make([]byte, 1000))
			require.NoError(t, err)
			written++
		}
		require.NoError(t, db.Checkpoint(ctx, fmt.Sprint("copy", start)))
		require.NoError(t, db.Backup(ctx, fmt.Sprint("backup", start)))
		holds(db)
		require.NoError(t, db.Close())
	}
	for _, dir := range []string{"copy2", "backup2"} {
		db := launch.Open(t, dir, options)
		launch.AwaitReady(t, db)
		holds(db)
		require.NoError(t, db.Close())
	}
}

// TestColdBottom: with the option little of a node's data is hot after all was overwritten. The
// node opens without it too.
func TestColdBottom(t *testing.T) {
	_, err := kvstore.Open("", &kvstore.Options{ColdBottom: true})
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	require.ErrorContains(t, err, "ColdBottom needs ColdDir")
	synctest.Test(t, func(t *testing.T) {
		o := &kvstore.Options{FS: vfs.NewMem(1), MemoryBytes: 1 << 20, ColdDir: "cold", ColdBottom: true}
		db, err := kvstore.Open("d", o)
		require.NoError(t, err)
		for range 2 {
			sim.PutOrDeleteKeyRange(t, db, 0, 10_000, true)
			time.Sleep(time.Minute)
			m := db.Metrics().Engine
			require.Less(t, m.HotBytes, m.TableBytes/8)
		}
		require.NoError(t, db.Close())
		o.ColdBottom = false
		db, err = kvstore.Open("d", o)
		require.NoError(t, err)
		_, err = db.Get(ctx, "key7")
		require.NoError(t, err)
		require.NoError(t, db.Close())
	})
}
