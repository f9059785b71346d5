package run

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCourtesy(t *testing.T) {
	const offers, work = 10_000, time.Millisecond
	// offer does some work before each offer. The nth yield lasts for takes(n).
	offer := func(c *AdaptiveYielder, takes func(n int) time.Duration) (yields int, lost time.Duration) {
		for range offers {
			time.Sleep(work)
			c.Offer(func() {
				yields++
				lost += takes(yields)
				time.Sleep(takes(yields))
			})
		}
		return yields, lost
	}
	every := func(nth int, long time.Duration) func(int) time.Duration {
		return func(n int) time.Duration {
			if n%nth == 0 {
				return long
			}
			return 200 * time.Microsecond
		}
	}
	synctest.Test(t, func(t *testing.T) {
		var c AdaptiveYielder
		yields, _ := offer(&c, every(500, 50*time.Millisecond))
		require.Equal(t, offers, yields, "a rare delay is no reason to stop")

		for _, busy := range []func(int) time.Duration{every(1, 40*time.Millisecond), every(1, 3*time.Millisecond), every(5, 20*time.Millisecond)} {
			_, lost := offer(&c, busy)
			require.Less(t, lost, offers*work/40)
		}

		time.Sleep(maxBackoff)
		yields, _ = offer(&c, every(1, 0))
		require.Equal(t, offers, yields, "the others have stopped computing")
	})
}
