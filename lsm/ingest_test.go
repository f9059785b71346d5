package lsm

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/vfs"
)

func TestImportsRaisePressureWhileAllCompactorsAreBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		blocked, resume := context.WithCancel(t.Context())
		o := small(vfs.NewMem(1))
		o.Events = &EventListener{Compacted: func(CompactionInfo) { <-blocked.Done() }}
		o.Slices = 2 * maxCompactors
		o.MemtableBytes = 4 << 20
		tree := open(t, o)
		defer tree.Close()
		defer resume()
		for n := range (compaction.MaxWaitingRuns + maxRuns) / 2 {
			c := content{}
			for i := range 300 {
				c[string(key(1000*n+i))] = "value"
			}
			require.NoError(t, tree.Ingest(slices.Values(c.ordered(1))))
			synctest.Wait()
		}
		require.Equal(t, 0.5, tree.pacer.compactionPressure())

		resume()
		time.Sleep(time.Minute)
		require.Negative(t, tree.pacer.compactionPressure())
	})
}
