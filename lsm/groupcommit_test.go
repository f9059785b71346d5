package lsm

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// The log yields to the writers that it has just woken, so that they all join the next group. Otherwise the first of
// them would get a sync to itself, and every round of writes would need two syncs.
func TestWokenWritersShareTheNextSync(t *testing.T) {
	const writers, rounds = 16, 200
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // On one processor, a yield lets all ready writers run.
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Bool
		fsys := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpSyncData && slow.Load() {
				time.Sleep(time.Millisecond)
			}
			return nil
		})
		tree, err := Open("/db", &Options{FS: fsys})
		require.NoError(t, err)
		defer tree.Close()

		slow.Store(true)
		var wg sync.WaitGroup
		for writer := range writers {
			wg.Go(func() {
				for range rounds {
					assert.NoError(t, tree.Put(key(writer), []byte("v")))
				}
			})
		}
		wg.Wait()
		slow.Store(false)
		require.Less(t, tree.Metrics().Groups, uint64(rounds*3/2))
	})
}
