//go:build system || invariants

package liveness

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// The members' clocks differ, so a write would lose to an earlier one if its timestamp did not build on that one's.
func TestSimForwardedWritesKeepTheirOrder(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Skew(1, 300*time.Millisecond)
		c.Skew(2, 300*time.Millisecond)
		failDisks(c, kvtest.DiskOverQuota, 0)
		db := c.Node(0).DB()
		forwards := forwardedCalls(c)
		_, err := db.Put(t.Context(), "k", []byte("forwarded"), kvstore.One)
		require.NoError(t, err)
		c.FailDisk(0, kvtest.DiskHealthy)
		_, err = db.Put(t.Context(), "k", []byte("local"), kvstore.One)
		require.NoError(t, err)
		require.Equal(t, forwards+1, forwardedCalls(c))
		time.Sleep(time.Second)
		it, err := db.Get(t.Context(), "k", kvstore.All)
		require.NoError(t, err)
		require.Equal(t, "local", string(it.Value))
	})
}

func TestSimForwardedWriteKeepsItsExpiry(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		// After an idle time, each member must wait for its disk before it can issue a timestamp.
		time.Sleep(time.Minute)
		for i := range c.Nodes() {
			c.FailDisk(i, kvtest.DiskHung)
			time.AfterFunc(3*time.Second, func() { c.FailDisk(i, kvtest.DiskHealthy) })
		}
		expires := time.Now().Add(time.Hour)
		_, err := c.Node(0).DB().Put(t.Context(), "k", value, kvstore.ExpiresAt(expires))
		require.NoError(t, err)
		require.Positive(t, forwardedCalls(c))
		it, err := c.Node(1).DB().Get(t.Context(), "k")
		require.NoError(t, err)
		require.WithinDuration(t, expires, it.Expires, 10*time.Millisecond)
	})
}

// Forwarding the put would store it at one owner, and leave its outcome unknown.
func TestSimOnlyDeletesAreForwardedBesideFullOwner(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		fillDisks(c, 1)
		failDisks(c, kvtest.DiskReadOnly, 0)
		db := c.Node(0).DB()
		_, err := db.Put(t.Context(), "k", make([]byte, 500_000))
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%v", err)
		require.ErrorIs(t, err, kvstore.ErrReadOnly)
		require.NoError(t, db.Delete(t.Context(), "k"))
	})
}

// Disks often become slow before they fail, and the clock saves its upper bound in the background on a slow disk.
func TestSimSlowDiskThatFailsIsReported(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for i := range c.Nodes() {
			c.SlowDisk(i, time.Second)
		}
		failDisks(c, kvtest.DiskHealthy, 0, 1, 2)
		failDisks(c, kvtest.DiskReadOnly, 0, 1)
		time.Sleep(15 * time.Second)
		for _, n := range c.Nodes()[:2] {
			_, err := n.DB().Put(t.Context(), "k", value)
			require.ErrorIs(t, err, kvstore.ErrReadOnly)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		}
	})
}

// The clock needs a worker to save its upper bound, but requests that wait for the hung disk have taken them all.
func TestSimBusyNodeWithHungDiskForwards(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		_, err := db.Put(t.Context(), "k", value)
		require.NoError(t, err)
		c.FailDisk(0, kvtest.DiskHung)
		var callers sync.WaitGroup
		for i := range probe.MaxWorkers + 50 {
			callers.Go(func() {
				var b kvstore.Batch
				b.Put(fmt.Sprint("a", i), value)
				b.Put(fmt.Sprint("b", i), value)
				_ = db.Apply(t.Context(), &b) // Only the puts below are checked.
			})
		}
		callers.Wait()
		for range 20 {
			time.Sleep(time.Second)
			_, err = db.Put(t.Context(), "k", value)
			require.NoError(t, err, "at %v", c.Now())
		}
	})
}
