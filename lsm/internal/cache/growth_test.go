package cache

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// While the number of cached records is constant, the cache must stop growing, however many records pass through it.
func TestMemoryLevelsOffUnderChurn(t *testing.T) {
	const (
		shortLived = 300
		valueBytes = 16 << 10
		warmUp     = 2000
	)
	for _, longLived := range []uint64{0, 100} {
		t.Run(fmt.Sprint(longLived, " long-lived records"), func(t *testing.T) {
			c := New(600 << 20)
			defer c.Close()
			value := make([]byte, valueBytes)
			var warmBytes int64
			for i := range uint64(10 * warmUp) {
				r := numbered(i, 0)
				r.Value = value
				c.Fill(c.BeginRead(r.Token), &r)
				if i >= longLived+shortLived {
					c.SuspendFills()
					c.EvictToken(numbered(i-shortLived, 0).Token)
					c.ResumeFills()
				}
				if i == warmUp {
					warmBytes = c.Stats().Bytes
				}
			}
			stats := c.Stats()
			require.EqualValues(t, longLived+shortLived, stats.Records)
			require.LessOrEqual(t, stats.Bytes, warmBytes+warmBytes/8)
			require.Greater(t, stats.Bytes, int64(c.allocator.resident()*c.segmentBytes), "free segments count too")
			for i := range c.shards {
				requireShape(t, &c.shards[i])
			}
		})
	}
}
