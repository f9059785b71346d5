//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestWrongClockHandsNothingToAMemberThatHangs: the call ends soon and is not applied, so that its
// caller can make it at another node.
func TestWrongClockHandsNothingToAMemberThatHangs(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		c.Skew(0, time.Hour)
		sim.WaitUntil(c, time.Minute, "the node notices", probe.Cluster(db(c, 0)).IsClockWrong)
		put(t, db(c, 0), "key", "handed over", kvstore.One)

		c.Partition([]int{0})
		time.Sleep(50 * time.Millisecond)
		began := c.Now()
		_, err := db(c, 0).Put(ctx, "key", []byte("refused"), kvstore.One)
		require.ErrorIs(t, err, kvstore.ErrClockSkew)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		require.Less(t, c.Now()-began, time.Second)

		c.Heal()
		time.Sleep(time.Minute)
		put(t, db(c, 0), "key", "the old probes count no more")

		c.SlowDisk(1, 300*time.Millisecond)
		c.SlowDisk(2, 300*time.Millisecond)
		for range 10 {
			put(t, db(c, 0), "key", "a slow log is no silence")
			get(t, db(c, 0), "key", "a slow log is no silence")
		}
	})
}

// TestHandedOverReadLeavesAMemberThatFreezes: whichever member has the read, the other one answers it.
func TestHandedOverReadLeavesAMemberThatFreezes(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "value", kvstore.All)
		c.Skew(0, time.Hour)
		sim.WaitUntil(c, time.Minute, "the node notices", probe.Cluster(db(c, 0)).IsClockWrong)
		for _, frozen := range []int{1, 2} {
			get(t, db(c, 0), "key", "value", kvstore.One) // Its probe spares the next read one.
			c.Freeze(frozen, 3*time.Second)
			began := c.Now()
			get(t, db(c, 0), "key", "value", kvstore.One)
			require.Less(t, c.Now()-began, time.Second)
			time.Sleep(10 * time.Second)
		}
	})
}
