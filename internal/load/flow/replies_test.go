package flow

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReplyPacer(t *testing.T) {
	var p ReplyPacer
	start := time.Now()
	for _, test := range []struct {
		name               string
		at, timeLeft, want time.Duration
		bytes              int64
	}{
		{"the first batch", 0, time.Minute, 0, 100 * kB},
		{"the second at the same time", 0, time.Minute, 100 * ms, 100 * kB},
		{"a later one", 50 * ms, time.Minute, 150 * ms, 100 * kB},
		{"an impatient caller", 50 * ms, 100 * ms, 25 * ms, 100 * kB},
		{"after a pause", time.Second, time.Minute, 0, 5000 * kB},
		{"behind a huge batch", time.Second, time.Minute, maxReplyDelay, 100 * kB},
	} {
		now := start.Add(test.at)
		require.Equal(t, test.want, p.Delay(now, now.Add(test.timeLeft), test.bytes, 1000*kB), test.name)
	}
}
