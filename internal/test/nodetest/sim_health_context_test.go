//go:build system || invariants

package nodetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestHealthEndsWithItsContext(t *testing.T) {
	const timeout = 10 * time.Millisecond
	sim.Run(t, 1, &kvtest.Options{MinDelay: 2 * timeout}, func(c *kvtest.Cluster) {
		c.Settle()
		probe, cancel := context.WithTimeout(c.T.Context(), timeout)
		defer cancel()
		began := c.Now()
		require.ErrorIs(t, c.Node(0).DB().Health(probe), context.DeadlineExceeded)
		require.Equal(t, timeout, c.Now()-began)
	})
}
