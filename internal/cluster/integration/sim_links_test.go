//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimReadsAskTheNearest: a quorum read takes the round trip to the nearer of two other owners, whichever that is.
func TestSimReadsAskTheNearest(t *testing.T) {
	for _, near := range []int{1, 2} {
		sim.Run(t, 1, &kvtest.Options{Link: func(from, to int) kvtest.Link {
			if from+to == near {
				return kvtest.Link{Delay: 6 * time.Millisecond}
			}
			return kvtest.Link{Delay: 40 * time.Millisecond}
		}}, func(c *kvtest.Cluster) {
			c.Settle()
			sim.PutIncompressible(c, 20, 10, kvstore.All)
			time.Sleep(2 * time.Second)
			for i := range 20 {
				began := c.Now()
				_, err := c.Node(0).DB().Get(ctx, fmt.Sprint("k", i))
				require.NoError(c.T, err)
				require.Less(c.T, c.Now()-began, 20*time.Millisecond)
			}
		})
	}
}

// TestSimBandwidth: the messages of a link take the time that its bandwidth needs.
func TestSimBandwidth(t *testing.T) {
	thin := func(int, int) kvtest.Link { return kvtest.Link{BytesPerSecond: 1e6} }
	sim.Run(t, 1, &kvtest.Options{Link: thin}, func(c *kvtest.Cluster) {
		c.Settle()
		began := c.Now()
		sim.PutIncompressible(c, 1, 1e6, kvstore.All)
		require.InDelta(c.T, 2, (c.Now() - began).Seconds(), 0.1)
	})
}

// TestSimOnlyBridge: the only member that reaches both others is not safe to stop, and the status says why.
func TestSimOnlyBridge(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		status := func() kvstore.Status {
			time.Sleep(30 * time.Second)
			s, err := c.Node(0).DB().Status(ctx)
			require.NoError(c.T, err)
			require.Len(c.T, s.Links, 6)
			return s
		}
		c.Cut(1, 2)
		s := status()
		require.ErrorContains(c.T, s.CheckSafeToStop("n0"), "n1 does not reach n2")
		require.Contains(c.T, s.String(), "n1 does not reach n2")
		require.NoError(c.T, s.CheckSafeToStop("n1"))
		c.Heal()
		require.NoError(c.T, status().CheckSafeToStop("n0"))
	})
}

// TestSimBurstOverLongLinks: of more puts than fit on the links, each succeeds or is refused without an effect.
func TestSimBurstOverLongLinks(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunAcrossSites(t, kvtest.Options{Nodes: 3, Configure: func(int, *kvstore.Options) {}}, func(node int) int { return node }, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 1, 10, kvstore.All)
		var puts sync.WaitGroup
		failures := make([]error, 5000)
		for i := range failures {
			puts.Go(func() { _, failures[i] = c.Node(0).DB().Put(ctx, fmt.Sprint("key", i), nil) })
			time.Sleep(10 * time.Microsecond)
		}
		puts.Wait()
		stored := 1
		for _, err := range failures {
			if err == nil {
				stored++
				continue
			}
			require.ErrorIs(c.T, err, kvstore.ErrOverloaded)
			require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
		}
		require.Less(c.T, stored, len(failures))
		require.Len(c.T, sim.LocalRecords(c, 0), stored)
	})
}

// TestSimFirstRoundTripIsHeldUp: the first answer of a member comes after a pause. It must not pass for the
// distance, since ballots would then be stamped far ahead.
func TestSimFirstRoundTripIsHeldUp(t *testing.T) {
	for after := time.Duration(0); after < 10*time.Millisecond; after += 500 * time.Microsecond {
		sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
			c.Settle()
			c.Stop(0)
			c.Restart(0)
			time.Sleep(after)
			c.Freeze(1, 400*time.Millisecond)
			time.Sleep(420 * time.Millisecond)
			for _, n := range probe.Cluster(c.Node(0).DB()).View().Nodes {
				require.Less(c.T, n.RoundTrip(), 20*time.Millisecond, "with a pause after %v", after)
			}
		})
	}
}
