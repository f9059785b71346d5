package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWallTimeFollowsStepsButNotDelayedReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h Health
		require.Zero(t, h.WallTime())
		const ms = time.Millisecond
		for _, step := range []struct{ skew, delay, wantSkew time.Duration }{
			{100 * ms, 5 * ms, 95 * ms},
			{100 * ms, ms, 99 * ms},
			{100 * ms, 300 * ms, 99 * ms},
			{-200 * ms, ms, -201 * ms},
		} {
			sent := time.Now()
			reply := encodeUint64s(uint64(sent.Add(step.skew).UnixNano()))
			time.Sleep(step.delay)
			h.recordWallTime(reply, sent)
			require.Equal(t, step.wantSkew, time.Until(h.WallTime()))
		}
	})
}
