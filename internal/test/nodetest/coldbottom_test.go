package nodetest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/lsm/vfs"
)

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
			sim.ApplyAll(t, db, 0, 10_000, true)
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
