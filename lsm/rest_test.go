package lsm

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// TestNoRestBesideWriters: writers who take long to fill a memtable are busy all the same, and the garbage that
// they make is not flushed and merged under their hands. A trickle does not keep the tree from it.
func TestNoRestBesideWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 32 << 20
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		overwrite := func(d, every time.Duration) {
			for i := range int(d / every) {
				require.NoError(t, tree.Put(key(i%100), make([]byte, 10<<10)))
				time.Sleep(every)
			}
		}
		overwrite(2*time.Second, 20*time.Millisecond)
		require.NoError(t, tree.Flush())
		overwrite(25*time.Second, 20*time.Millisecond)
		require.False(t, tree.calm())
		require.EqualValues(t, 1, tree.Metrics().Flushes)

		overwrite(25*time.Second, time.Second)
		require.Greater(t, int(tree.Metrics().Flushes), 1)
	})
}

// TestSurveyBreathes: a survey pauses beside busy writers, unless it would hold a sealed memtable.
func TestSurveyBreathes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		defer func() { require.NoError(t, tree.Close()) }()
		v := tree.acquire(0)
		defer tree.release(v, 0)
		pause := func() time.Duration {
			began := time.Now()
			tree.breathe(v, time.Millisecond)
			return time.Since(began)
		}
		time.Sleep(restAfter)
		require.Zero(t, pause(), "at rest")
		tree.putOffRest()
		require.Equal(t, 15*time.Millisecond, pause())
		require.NoError(t, tree.Put(key(0), nil))
		require.NoError(t, tree.Flush())
		require.Zero(t, pause())
	})
}
