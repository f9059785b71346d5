package pace

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRecentMinimum(t *testing.T) {
	const period = 10 * time.Second
	var m RecentMinimum
	require.Zero(t, m.Lowest())
	require.False(t, m.HasSampleSince(-time.Second))
	for _, step := range []struct{ second, sample, want time.Duration }{
		{0, 5, 5}, {1, 3, 3}, {9, 4, 3}, {10, 7, 3}, {20, 8, 7}, {100, 9, 8},
	} {
		m.Record(step.second*time.Second, period, step.sample)
		require.Equal(t, step.want, m.Lowest(), "second %d", step.second)
	}
	require.True(t, m.HasSampleSince(109*time.Second))
	require.False(t, m.HasSampleSince(110*time.Second))
}
