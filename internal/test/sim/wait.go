package sim

import (
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// ClockJumpDetectionTime is the maximum time that a node takes to notice a jump of its clock.
const ClockJumpDetectionTime = 5 * time.Second

// TwoRounds is how long a test must wait after a delete until the tombstone can be purged. The wait covers two
// rounds of tombstone GC, and the minimum age that GC requires of a tombstone.
const TwoRounds = 90 * time.Second

// MaxRedialTime is the maximum time that a node takes to reconnect to another if no message is lost. It includes
// five seconds for an earlier attempt to time out.
const MaxRedialTime = 6 * time.Second

// ConvergePollInterval is the polling interval while waiting for a cluster to converge.
const ConvergePollInterval = time.Second + 37

// WaitUntil polls in virtual time until met returns true. It fails the test after the timeout.
func WaitUntil(c *kvtest.Cluster, timeout time.Duration, what string, met func() bool) {
	c.T.Helper()
	for start := c.Now(); !met(); time.Sleep(min(10*time.Millisecond+(c.Now()-start)/10, time.Second) + 13) {
		if c.Now()-start > timeout {
			for _, n := range c.Running() {
				s, _ := n.DB().Status(ctx)
				c.T.Logf("ready: %v\n%v", s.Ready, s)
			}
			c.T.Fatalf("waited %v for %s", timeout, what)
		}
	}
}

// AwaitMembers waits until all nodes agree on an epoch with n members.
func AwaitMembers(c *kvtest.Cluster, n int) {
	c.T.Helper()
	for deadline := c.Now() + 2*time.Minute; ; time.Sleep(50 * time.Millisecond) {
		epochs := map[uint64]bool{}
		agreed := true
		for _, node := range c.Nodes() {
			s := Status(c, node.Index)
			epochs[s.Epoch] = true
			agreed = agreed && len(s.Members) == n
		}
		if agreed && len(epochs) == 1 {
			return
		}
		require.Less(c.T, c.Now(), deadline, "epochs %v", epochs)
	}
}

// AwaitFirstNodesJoined waits until each of the first n nodes reports n members.
func AwaitFirstNodesJoined(c *kvtest.Cluster, n int) {
	c.T.Helper()
	for deadline := c.Now() + time.Minute; ; time.Sleep(50 * time.Millisecond) {
		all := true
		for i := range n {
			s := Status(c, i)
			all = all && len(s.Members) == n
		}
		if all {
			return
		}
		require.Less(c.T, c.Now(), deadline)
	}
}

// AwaitStableMembership waits until all membership changes have finished and all running nodes are ready.
func AwaitStableMembership(c *kvtest.Cluster) {
	c.T.Helper()
	WaitUntil(c, 10*time.Minute, "the end of all changes", func() bool { return IsMembershipStable(c) })
}

// IsMembershipStable reports whether the running nodes are exactly the members, are ready, and agree on an epoch with no
// change in progress.
func IsMembershipStable(c *kvtest.Cluster) bool {
	first := probe.Store(c.Running()[0].DB()).Place()
	return !slices.ContainsFunc(c.Running(), func(n *kvtest.Node) bool {
		place := probe.Store(n.DB()).Place()
		return !probe.Cluster(n.DB()).Ready() || place.Number != first.Number || !place.Settled() || len(place.Members) != len(c.Running())
	})
}

// AwaitHintsDelivered waits until no node has pending hints, and returns how long that took.
func AwaitHintsDelivered(c *kvtest.Cluster, timeout time.Duration) (elapsed time.Duration) {
	c.T.Helper()
	start := c.Now()
	for {
		hints, partitions := PendingHints(c)
		if hints+partitions == 0 {
			return c.Now() - start
		}
		if c.Now()-start > timeout {
			c.T.Fatalf("after %v: %d hints and %d marked partitions are kept", timeout, hints, partitions)
		}
		time.Sleep(50*time.Millisecond + 31*time.Nanosecond)
	}
}

// AwaitDataRecovered waits until all running nodes have recovered from any data loss.
func AwaitDataRecovered(c *kvtest.Cluster, timeout time.Duration) {
	c.T.Helper()
	for start := c.Now(); CountIncompletePartitions(c) > 0; time.Sleep(time.Second + 37) {
		if c.Now()-start > timeout {
			c.T.Fatalf("after %v %d partitions are incomplete", timeout, CountIncompletePartitions(c))
		}
	}
}

// AwaitConvergence waits until the convergence checker finds no violation, and returns how long that took.
func AwaitConvergence(c *kvtest.Cluster, timeout time.Duration) (elapsed time.Duration) {
	c.T.Helper()
	start := c.Now()
	for {
		violations := ConvergenceViolations(c, clustercheck.Exchanged)
		if len(violations) == 0 {
			return c.Now() - start
		}
		if c.Now()-start > timeout {
			c.T.Fatalf("after %v %d violations: %v", timeout, len(violations), violations[0])
		}
		time.Sleep(ConvergePollInterval)
	}
}

// IsClosed reports whether c is closed. Nothing may be sent on c.
func IsClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}
