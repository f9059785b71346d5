package archiver

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLogRateFollowsSteadyLoadButNotBursts(t *testing.T) {
	var rate logUploadRateMeter
	now := time.Unix(1, 0)
	write := func(seconds int, bytesPerSecond int64) float64 {
		for range seconds {
			now = now.Add(time.Second)
			rate.add(now, bytesPerSecond)
		}
		return rate.sustainedBytesPerSecond(now)
	}
	require.InEpsilon(t, 1000, write(7200, 1000), 0.15)
	require.Less(t, write(60, 100_000), 10_000.0)
	require.InEpsilon(t, 1000, write(60, 1000), 0.15)
}

func TestTrafficBudgetLimitsTheRateAfterABurst(t *testing.T) {
	var budget bandwidthLimiter
	now := time.Unix(1, 0)
	require.Zero(t, budget.chargeAndComputePause(now, housekeepingBurstBytes, 1000))
	require.Equal(t, 2*time.Second, budget.chargeAndComputePause(now, 2000, 1000))
	require.Zero(t, budget.chargeAndComputePause(now.Add(2*time.Second), 0, 1000))
}
