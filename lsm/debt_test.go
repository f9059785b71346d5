package lsm

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/vfs"
)

func TestDebtClock(t *testing.T) {
	var c debtClock
	require.Zero(t, c.age(1))
	c.note(10, 0, 100)
	c.note(20, 60, 100)
	require.EqualValues(t, 15, c.age(25), "a part of the first debt is left")
	c.note(30, 120, 100)
	require.EqualValues(t, 5, c.age(35), "the debt is as large, but none of it is old")
	c.note(40, 150, 0)
	require.Zero(t, c.age(45))
}

// TestDebtAge: it grows while a compaction that is due does not begin.
func TestDebtAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.pick = func([][]compaction.Run, compaction.Conditions) (compaction.Job, bool) { return compaction.Job{}, false }
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		for tree.Metrics().DebtBytes == 0 {
			require.Zero(t, tree.Metrics().DebtAge)
			for i := range 100 {
				require.NoError(t, tree.Put(key(i), make([]byte, 100)))
			}
			require.NoError(t, tree.Flush())
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		require.Equal(t, time.Minute, tree.Metrics().DebtAge)
		require.NoError(t, tree.Compact(t.Context()))
		synctest.Wait()
		require.Zero(t, tree.Metrics().DebtAge)
	})
}
