package lsm

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// TestNoRestBesideWriters: writers who take long to fill a memtable are busy all the same. Their
// garbage is flushed only after half a minute, and at the usual pace.
func TestNoRestBesideWriters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 64 << 20
		tree := open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		overwrite := func(d time.Duration) {
			const every = 10 * time.Millisecond
			for i := range int(d / every) {
				require.NoError(t, tree.Put(key(i%200), make([]byte, 5<<10)))
				time.Sleep(every)
			}
		}
		overwrite(2 * time.Second)
		require.NoError(t, tree.Flush())
		overwrite(25 * time.Second)
		require.False(t, tree.calm())
		require.EqualValues(t, 1, tree.Metrics().Flushes)

		m := tree.active.Load()
		overwrite(25 * time.Second)
		require.EqualValues(t, 2, tree.Metrics().Flushes)
		require.True(t, m.wanted.Load())
		require.False(t, m.awaited.Load())
	})
}

// TestSurveyBreathes: a survey pauses beside busy writers, unless it would hold a flushed memtable.
func TestSurveyBreathes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		defer func() { require.NoError(t, tree.Close()) }()
		v := tree.acquire(0)
		defer tree.release(v, 0)
		pause := func() time.Duration {
			breather := tree.surveyBreather(v)
			for range 2 {
				time.Sleep(time.Millisecond / 2) // its work
				breather.Breathe()
			}
			return breather.Paused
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
