//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestAloneHorizonAtOpen: a node without others knows as soon as it is open that nothing of
// its former lives will arrive any more, however short they were, and also when the clock was
// ahead in one of them.
func TestAloneHorizonAtOpen(t *testing.T) {
	disk, ahead := vfs.NewMem(1), time.Hour
	o := &kvstore.Options{FS: disk, MemoryBytes: 4 << 20, Clock: func() time.Time { return time.Now().Add(ahead) }}
	for life := range 4 {
		db, err := kvstore.Open("d", o)
		require.NoError(t, err)
		held, err := probe.LocalRecords(db)
		require.NoError(t, err)
		require.Len(t, held, life)
		for key, h := range held {
			require.LessOrEqual(t, h.Dot.Stamp, probe.HorizonOf(db, key).Recorded, "%s in life %d", key, life)
		}
		key := fmt.Sprint("key", life)
		_, err = db.Put(t.Context(), key, []byte("v"))
		require.NoError(t, err)
		held, err = probe.LocalRecords(db)
		require.NoError(t, err)
		require.Greater(t, held[key].Dot.Stamp, probe.HorizonOf(db, key).Closed)
		if life%2 == 0 {
			require.NoError(t, db.Close())
		} else { // it loses its power
			after := disk.Crash(1)
			require.NoError(t, db.Close())
			o.FS, disk = after, after
		}
		ahead = 0 // the clock is put right
	}
}

// TestSimAloneForgetsLate: a node without others keeps a delete for as long as a call that
// began before it may still be under way.
func TestSimAloneForgetsLate(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		db := c.Node(0)
		for i := range 30 { // at all times between two looks at the horizon
			key, first := fmt.Sprint("key", i), true
			time.Sleep(time.Second)
			sim.PutTestValue(c, 0, key, i)
			_, err := db.Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
				if first {
					first = false
					time.Sleep(time.Second)
					require.NoError(c.T, db.Delete(ctx, key))
					time.Sleep(4 * time.Second)
					require.NoError(c.T, probe.Compact(db.DB()))
					time.Sleep(time.Second)
				}
				return append(it.Value, 'x'), nil
			})
			require.NoError(c.T, err)
			it, err := db.Get(ctx, key)
			require.NoError(c.T, err)
			require.Equal(c.T, "x", string(it.Value), "key %d", i)
		}
	})
}

// TestSimAloneSession: a session sees that what it wrote was deleted by another one, also when
// the delete was forgotten.
func TestSimAloneSession(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		db := c.Node(0)
		for i := range 30 {
			key, in := fmt.Sprint("key", i), kvstore.WithSession(ctx)
			_, err := db.Put(in, key, []byte("v"))
			require.NoError(c.T, err)
			require.NoError(c.T, db.Delete(ctx, key))
			for range 20 {
				time.Sleep(time.Second)
				require.NoError(c.T, probe.Compact(db.DB()))
				_, err = db.Get(in, key)
				require.ErrorIs(c.T, err, kvstore.ErrNotFound, "key %d", i)
			}
		}
	})
}
