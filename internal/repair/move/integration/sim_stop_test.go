//go:build system || invariants

package integration_test

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimStoppingStandbyIsMadeSuccessor: a standby is cut off just as a move to it begins, and is told to stop. It
// hears of the move before or after a standby would have closed, and has it cancelled first.
func TestSimStoppingStandbyIsMadeSuccessor(t *testing.T) {
	for _, cutFor := range []time.Duration{1500 * time.Millisecond, 2900 * time.Millisecond, 3300 * time.Millisecond} {
		t.Run(cutFor.String(), func(t *testing.T) { testStoppingSuccessor(t, cutFor) })
	}
}

func testStoppingSuccessor(t *testing.T, cutFor time.Duration) {
	const owner, standby = 0, 3
	var ownersEpoch atomic.Uint64
	options := &kvtest.Options{
		Nodes: 4,
		// The distance leaves time to cut the standby off while an epoch is on its way there.
		Distance: func(from, to int) time.Duration {
			if from == standby || to == standby {
				return 50 * time.Millisecond
			}
			return 0
		},
		Configure: func(i int, o *kvstore.Options) {
			o.Partitions, o.Bootstrap, o.Expect, o.Seeds, o.Owners = 16, false, 3, []string{"n0:1", "n1:1", "n2:1"}, 3
			if i == owner {
				o.Events = &kvstore.EventListener{EpochLearned: func(e kvstore.EpochInfo) { ownersEpoch.Store(e.Number) }}
			}
		},
	}
	sim.Run(t, 1, options, func(c *kvtest.Cluster) {
		c.Settle()
		sim.FillWithIncompressibleValues(c.T, c.Node(owner).DB(), "key", 10, 100)
		moveBegins := ownersEpoch.Load() + 2 // the epoch before it records the owner's stop
		ownerStopped := make(chan error, 1)
		go func() { ownerStopped <- c.Node(owner).DB().Shutdown(ctx) }()
		for began := c.Now(); ownersEpoch.Load() < moveBegins; time.Sleep(time.Millisecond) {
			require.Less(c.T, c.Now()-began, 10*time.Second, "waiting for the move")
		}
		c.Partition([]int{standby})
		time.AfterFunc(cutFor, c.Heal)

		require.NoError(c.T, c.Node(standby).DB().Shutdown(ctx))
		require.Nil(c.T, sim.Status(c, 1).Change, "the move to the standby goes on")
		require.ErrorContains(c.T, <-ownerStopped, "no standby can take the place")
	})
}

// TestBlockedStopSaysWhy: a member that has shut down does not come back, and the next one to stop
// tells in the log, the error and the status what would have helped.
func TestBlockedStopSaysWhy(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{}, func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutTestValue(c, 0, "k", 1)
		require.NoError(t, c.Node(0).DB().Shutdown(c.T.Context()))
		c.Stop(0)
		second := c.Node(1).DB()
		grace, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
		defer cancel()
		require.ErrorContains(t, second.Shutdown(grace), "set Options.Owners")
		require.True(t, slices.ContainsFunc(bridge.MemberOf(second).RecentLog(), func(r slog.Record) bool {
			return r.Message == "kvstore: this node waits until the cluster can do without it"
		}))
		c.Stop(1)
		require.Contains(t, sim.Status(c, 2).Advice, "set Options.Owners")
	})
}
