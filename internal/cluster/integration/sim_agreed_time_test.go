//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestPauseDoesNotMoveTheAgreedTime: a node with a wrong clock goes by the others' time. An answer that a
// pause has delayed tells that time only roughly, and must not make values expire early.
func TestPauseDoesNotMoveTheAgreedTime(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		wrong, right := probe.Cluster(c.Node(1).DB()), probe.Cluster(c.Node(2).DB())
		c.Skew(1, time.Hour)
		sim.WaitUntil(c, time.Minute, "the node notices", wrong.IsClockWrong)
		for range 40 {
			c.Freeze(0, 200*time.Millisecond)
			for range 13 {
				time.Sleep(21 * time.Millisecond)
				require.WithinDuration(t, right.NowForExpiry(), wrong.NowForExpiry(), 5*time.Millisecond)
			}
		}
	})
}

// TestSimWrongClockGoesByTheNearest: the first answer of a distant member has waited for its connection, and tells
// the time only roughly. That of a near member is precise.
func TestSimWrongClockGoesByTheNearest(t *testing.T) {
	o := &kvtest.Options{Distance: func(from, to int) time.Duration { return time.Duration((from+to)%2) * 60 * time.Millisecond }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		c.Stop(0)
		c.Skew(0, time.Hour)
		c.Restart(0)
		wrong, right := probe.Cluster(c.Node(0).DB()), probe.Cluster(c.Node(2).DB())
		sim.WaitUntil(c, time.Minute, "the node is ready", wrong.Ready)
		for range 100 {
			require.WithinDuration(t, right.NowForExpiry(), wrong.NowForExpiry(), 5*time.Millisecond)
			time.Sleep(21 * time.Millisecond)
		}
	})
}
