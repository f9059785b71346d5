package owner_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A forwardingReason makes node 1 forward its puts to node 0, which owns all keys.
type forwardingReason struct {
	name      string
	conflicts kvstore.Resolver
	disk      kvtest.DiskFault
}

// forEachForwarding runs scenario for plain and causal writes, with the sender's clock right, behind and ahead.
func forEachForwarding(t *testing.T, scenario func(c *kvtest.Cluster, sender, owner *kvstore.DB)) {
	const allowedSkew = 480 * time.Millisecond
	for _, reason := range []forwardingReason{
		{"plain", kvstore.LastWriterWins, kvtest.DiskReadOnly},
		{"causal", kvstore.KeepSiblings, kvtest.DiskHealthy},
	} {
		configure := func(i int, o *kvstore.Options) {
			o.N = 1
			o.Proxy = i == 1
			o.Conflicts = reason.conflicts
		}
		for _, skew := range []time.Duration{0, -allowedSkew, allowedSkew} {
			t.Run(fmt.Sprint(reason.name, "/", skew), func(t *testing.T) {
				sim.Run(t, 1, &kvtest.Options{Nodes: 2, Configure: configure}, func(c *kvtest.Cluster) {
					sim.AwaitMembers(c, 2)
					c.Settle()
					c.Skew(1, skew)
					c.FailDisk(1, reason.disk)
					defer c.Crash(1)
					sender := c.Node(1).DB()
					// The sender forwards plain writes once its clock has reached the bound that it last saved.
					for range 10 {
						time.Sleep(time.Second)
						_, _ = sender.Put(ctx, "early", nil)
					}
					require.Positive(c.T, sender.Metrics().Forwards)
					scenario(c, sender, c.Node(0).DB())
				})
			})
		}
	}
}

func putWithin(timeout time.Duration, db *kvstore.DB, key string) error {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := db.Put(limited, key, []byte("value"))
	return err
}

// TestSimSlightlyLateForward: the owner reads a write after its deadline, but by less than the clocks may differ.
func TestSimSlightlyLateForward(t *testing.T) {
	const timeout = 150 * time.Millisecond
	forEachForwarding(t, func(c *kvtest.Cluster, sender, owner *kvstore.DB) {
		for _, late := range []time.Duration{5 * time.Millisecond, 400 * time.Millisecond} {
			key := fmt.Sprint("late by ", late)
			// After a recent answer, the sender does not probe the owner first.
			require.NoError(c.T, putWithin(time.Second, sender, "early"))
			c.Freeze(0, timeout+late)
			require.Equal(c.T, kvstore.Unknown, kvstore.OutcomeOf(putWithin(timeout, sender, key)))
			time.Sleep(3 * time.Second)
			_, err := owner.Get(ctx, key)
			require.ErrorIs(c.T, err, kvstore.ErrNotFound, key)
		}
	})
}

func TestSimForwardWithAShortTimeoutSucceeds(t *testing.T) {
	forEachForwarding(t, func(c *kvtest.Cluster, sender, _ *kvstore.DB) {
		for i := range 50 {
			require.NoError(c.T, putWithin(30*time.Millisecond, sender, fmt.Sprint("key", i)))
			time.Sleep(time.Duration(i) * time.Millisecond)
		}
	})
}

func TestSimForwardSucceedsRightAfterAStepOfTheOwnersClock(t *testing.T) {
	forEachForwarding(t, func(c *kvtest.Cluster, sender, _ *kvstore.DB) {
		c.Skew(1, 0)
		time.Sleep(5 * time.Second)
		require.NoError(c.T, putWithin(time.Second, sender, "before"))
		c.Skew(0, 300*time.Millisecond)
		require.NoError(c.T, putWithin(200*time.Millisecond, sender, "after"))
	})
}

// A member that is overloaded must not get each write twice.
func TestSimRefusedForwardWithTimeToSpareIsNotSentAgain(t *testing.T) {
	forEachForwarding(t, func(c *kvtest.Cluster, sender, _ *kvstore.DB) {
		c.Skew(1, 0)
		time.Sleep(5 * time.Second)
		require.NoError(c.T, putWithin(time.Second, sender, "before"))
		// The step makes the owner refuse the write with the same status as an overload does.
		c.Skew(0, time.Minute)
		before := sender.Metrics().Forwards
		require.Error(c.T, putWithin(5*time.Second, sender, "after"))
		require.Equal(c.T, before+1, sender.Metrics().Forwards)
	})
}
