//go:build system || invariants

package integration_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

// TestSimClockSample: in a large cluster a node asks only a few others for their time. Wrong
// clocks, stale directories and duplicates are found all the same.
func TestSimClockSample(t *testing.T) {
	effort.SkipInQuickRun(t)
	nodes := 30
	if effort.IsTortureRun() {
		nodes = 90 // a node then has readings of no majority
	}
	tap := &clockTap{}
	sim.Run(t, 1, &kvtest.Options{Nodes: nodes + 1, Stopped: true, Configure: func(i int, o *kvstore.Options) {
		o.NodeID, o.Partitions = fmt.Sprint("n", min(i, nodes-1)), 32 // the last machine is a twin
		o.Transport = tappedTransport{o.Transport, tap, int64(i)}
	}}, func(c *kvtest.Cluster) {
		for i := range nodes {
			if c.Restart(i); i == 15 {
				c.Settle()
				require.InEpsilon(c.T, 2*15, tap.rate(c), 0.1, "16 nodes ask all others")
			}
		}
		c.Settle()
		sim.PutTestValue(c, 0, "k", 1)
		time.Sleep(sim.ClockJumpDetectionTime)
		require.InEpsilon(c.T, 2*4, tap.rate(c), 0.1)
		sampledRefusals(c, tap)
		sampledClocks(c)
		sampledStaleDirectory(c)
		sampledTwin(c, nodes-1, nodes)
	})
}

// A clockTap counts the requests for the time, and has n1 refused as a duplicate by the first
// refusers nodes.
type clockTap struct{ requests, refusers atomic.Int64 }

type tappedTransport struct {
	transport.Transport
	tap  *clockTap
	node int64
}

func (t tappedTransport) Open(c transport.Config) (transport.Endpoint, error) {
	accept := c.Accept
	c.Accept = func() transport.Handler { return tappedHandler{accept(), t} }
	return t.Transport.Open(c)
}

type tappedHandler struct {
	transport.Handler
	tappedTransport
}

func (h tappedHandler) Receive(c transport.Conn, msg []byte) {
	const kindCall, kindFail = 2, 4
	if msg[0] == kindCall && msg[1] == replica.OpClock {
		if h.tap.requests.Add(1); c.Remote().Node == "n1" && h.node < h.tap.refusers.Load() {
			_ = c.Send(slices.Concat([]byte{kindFail}, msg[6:14], []byte{byte(replica.Duplicate)}), []byte("elsewhere:1"))
			return
		}
	}
	h.Handler.Receive(c, msg)
}

// rate is the requests of a node in a second.
func (tap *clockTap) rate(c *kvtest.Cluster) float64 {
	const seconds = 3
	tap.requests.Store(0)
	time.Sleep(seconds * time.Second)
	rate := float64(tap.requests.Load()) / seconds / float64(len(c.Running()))
	c.T.Logf("%d nodes: each asks for the time %.1f times a second", len(c.Running()), rate)
	return rate
}

func coordinates(c *kvtest.Cluster, i int) bool { return probe.Cluster(c.Node(i).DB()).Ready() }

// sampledRefusals: it takes a majority of all voters to stop a node, not one of a sample.
func sampledRefusals(c *kvtest.Cluster, tap *clockTap) {
	half := int64(len(c.Running()) / 2)
	tap.refusers.Store(half) // n1 itself is one of them
	time.Sleep(7 * time.Second)
	require.True(c.T, coordinates(c, 1))
	tap.refusers.Store(0)
	time.Sleep(2 * sim.ClockJumpDetectionTime)
	tap.refusers.Store(half + 1)
	time.Sleep(2 * time.Second)
	require.False(c.T, coordinates(c, 1))
	tap.refusers.Store(0)
	time.Sleep(sim.ClockJumpDetectionTime)
	require.True(c.T, coordinates(c, 1))
}

func sampledClocks(c *kvtest.Cluster) {
	skew := func(first int, by, wait time.Duration, wrong func(i int) bool) {
		c.T.Helper()
		for i := range first {
			c.Skew(i, by)
		}
		time.Sleep(wait)
		for i, n := range c.Running() {
			require.Equal(c.T, wrong(i), probe.Cluster(n.DB()).IsClockWrong(), "node %d, when %d are off by %v", i, first, by)
		}
	}
	few, most := len(c.Running())/5, len(c.Running())-1
	skew(few, time.Hour, 700*time.Millisecond, func(i int) bool { return i < few })
	require.WithinDuration(c.T, time.Now(), probe.WallTimeOfVersion(sim.PutTestValue(c, 0, "k", 2)), time.Second)
	skew(few, 0, 700*time.Millisecond, func(int) bool { return false })

	skew(most, time.Minute, sim.ClockJumpDetectionTime, func(i int) bool { return i == most })
	require.WithinDuration(c.T, time.Now().Add(time.Minute), probe.Store(c.Node(most).DB()).Clock.PhysicalTime(), time.Second)
	skew(len(c.Nodes()), time.Minute, time.Second, func(int) bool { return false })
}

func sampledStaleDirectory(c *kvtest.Cluster) {
	i := slices.IndexFunc(c.Running(), func(n *kvtest.Node) bool { return len(sim.LocalRecords(c, n.Index)) > 0 })
	old := c.Node(i).Disk().Strict()
	for id := range 6 {
		time.Sleep(time.Second)
		sim.PutTestValue(c, i, "k", 3+id)
	}
	c.Stop(i)
	c.PutDisk(i, old)
	c.Restart(i)
	require.NoError(c.T, sim.TryAwaitReady(c, i))
	require.NotZero(c.T, c.Node(i).DB().Metrics().Damages)
}

func sampledTwin(c *kvtest.Cluster, original, twin int) {
	c.PutDisk(twin, c.Node(original).Disk().Strict())
	c.Restart(twin)
	time.Sleep(3 * time.Second)
	require.False(c.T, coordinates(c, twin))
	require.True(c.T, coordinates(c, original))

	c.Stop(twin)
	c.Partition([]int{original})
	c.Restart(twin)
	require.NoError(c.T, sim.TryAwaitReady(c, twin))
	time.Sleep(3 * time.Second)
	c.Heal()
	for start := c.Now(); coordinates(c, original); time.Sleep(100 * time.Millisecond) {
		require.Less(c.T, c.Now()-start, 10*time.Second, "it still serves")
	}
	require.True(c.T, coordinates(c, twin))
}
