//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// verySlowMoves lets the data of withData take minutes to move.
func verySlowMoves(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 512 }

func TestSimStreamingErrorEndsWithTheNextProgress(t *testing.T) {
	withData(t, &kvtest.Options{Spares: 1, Configure: verySlowMoves}, func(c *kvtest.Cluster) {
		c.Restart(3)
		awaitCopying(c, 0)
		c.Stop(1)
		c.Stop(2)
		time.Sleep(20 * time.Second)
		require.NotEmpty(c.T, statusAt(c, 0).Change.Waiting)
		before := statusAt(c, 0).Change.Bytes

		c.Restart(1)
		c.Restart(2)
		c.Settle()
		sim.WaitUntil(c, time.Minute, "more data to move", func() bool { return statusAt(c, 0).Change.Bytes > before })
		time.Sleep(5 * time.Second)
		p := statusAt(c, 0).Change
		require.Less(c.T, p.Partitions, p.Total)
		require.Empty(c.T, p.Waiting)
		require.Positive(c.T, p.Rate)
		mustChange(c, 0, kvstore.Change{})
	})
}
