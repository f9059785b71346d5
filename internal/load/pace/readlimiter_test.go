package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// depths gives the limits of half a minute in which 1,000 callers read without a pause, behind its first five seconds.
func depths(took func(atOnce int) time.Duration) (mean float64, most int) {
	const callers = 1000
	var d ReadLimiter
	began, turns := time.Unix(1e9, 0), 0
	for now := began; now.Sub(began) < 30*time.Second; {
		atOnce := callers
		if limit := d.MaxConcurrentReads(now); limit > 0 {
			atOnce = min(limit, callers)
		}
		if now.Sub(began) > 5*time.Second {
			mean, most, turns = mean+float64(atOnce), max(most, atOnce), turns+1
		}
		now = now.Add(took(atOnce))
		for i := range atOnce {
			beside := atOnce - 1 // Each read takes the place of one that has ended.
			if turns == 0 && d.MaxConcurrentReads(now) == 0 {
				beside = max(i, MinReadLimit)
			}
			d.RecordRead(now, took(atOnce), beside, atOnce < callers)
		}
	}
	return mean / float64(turns), most
}

func TestReadLimitKeepsTheQueueOfAThrottledDiskShort(t *testing.T) {
	_, most := depths(func(atOnce int) time.Duration { return time.Duration(atOnce) * time.Second / 200 })
	require.LessOrEqual(t, most, 64)
}

func TestReadLimitUsesADiskThatIsSlowButParallel(t *testing.T) {
	mean, _ := depths(func(int) time.Duration { return 150 * time.Millisecond })
	require.Greater(t, mean, 100.0)
}

func TestReadLimitEndsWithItsCause(t *testing.T) {
	var d ReadLimiter
	now := time.Unix(1e9, 0)
	for range 1 + minQueuedReads {
		now = now.Add(slowReadThreshold)
		d.RecordRead(now, time.Second, 100, false)
	}
	require.Equal(t, 50, d.MaxConcurrentReads(now))
	require.Zero(t, d.MaxConcurrentReads(now.Add(limitLifetime+1)))
}

func TestStallAfterAnOutlierSetsNoLimit(t *testing.T) {
	var d ReadLimiter
	now := time.Unix(1e9, 0)
	d.RecordRead(now, 150*time.Millisecond, 20, false)

	// The disk stalls once, and all blocked reads finish together.
	now = now.Add(time.Minute)
	for range 20 {
		d.RecordRead(now, 500*time.Millisecond, 20, false)
	}
	require.Zero(t, d.MaxConcurrentReads(now))
}
