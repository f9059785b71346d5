package lsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestCourtesy: the log keeps yielding to those who give the core back, and loses little to one
// who does not.
func TestCourtesy(t *testing.T) {
	const groups = 10_000
	yields := func(takes time.Duration) (n int) {
		var c courtesy
		var now time.Duration
		for range groups {
			now += time.Millisecond
			c.offer(func() time.Duration { return now }, func() { n, now = n+1, now+takes })
		}
		return n
	}
	require.Equal(t, groups, yields(200*time.Microsecond))
	require.Less(t, yields(3*time.Millisecond), groups/100)
}
