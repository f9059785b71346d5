package nodetest

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimOutOfDescriptors: a node that could open no file for a while, in which its log filled and an
// epoch was proposed, takes part again by itself.
func TestSimOutOfDescriptors(t *testing.T) {
	effort.Long(t)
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
			sim.RequireSame(c, 0, 2)
		})
	}
}
