package client_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestIsolatedNodeIsAvoidedUntilItRecovers(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const (
		isolated = 1
		// callInterval is long enough for each call to qualify as a trial of a failing node.
		callInterval = 600 * time.Millisecond
	)
	for name, dialsAfterFault := range map[string]bool{"connected client": false, "new client": true} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				cl := c.Client(nil)
				k := keyAt(cl.Ring(), isolated)
				c.Partition([]int{isolated})
				if dialsAfterFault {
					time.Sleep(15 * time.Second)
					cl = c.Client(nil)
				}
				for began := c.Now(); c.Now()-began < 15*time.Second; time.Sleep(callInterval) {
					_, _ = cl.Put(ctx, k, nil) // These calls may fail while the client adapts.
				}
				for range 20 {
					began := c.Now()
					put(t, cl, k, "v")
					require.Less(t, c.Now()-began, 100*time.Millisecond)
					time.Sleep(callInterval)
				}

				c.Heal()
				c.Settle()
				time.Sleep(3 * time.Second)
				at, _ := trace(c, func() { get(t, cl, k) })
				require.EqualValues(t, isolated, at)
				_, hops := trace(c, func() { time.Sleep(3 * time.Second) })
				require.Zero(t, hops, "the probes have not stopped")
			})
		})
	}
}
