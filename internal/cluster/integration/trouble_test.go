//go:build system || invariants

package integration_test

import (
	"bytes"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/transport"
)

// A journal is a log to look at while it is written.
type journal struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *journal) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(b)
}

func (j *journal) count(text string) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return bytes.Count(j.text.Bytes(), []byte(text))
}

// TestSimStrangers: a node of another cluster runs at a member's address. The others say so,
// once; so does a node whose seeds belong to another cluster than its directory.
func TestSimStrangers(t *testing.T) {
	var logs [3]journal
	alone, stranger := false, false
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		o.Logger = slog.New(slog.NewTextHandler(&logs[i], nil))
		if alone {
			o.Seeds = nil
		}
		if stranger {
			o.NodeID = "stranger"
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Crash(0)
		c.LoseDisk(0)
		alone, stranger = true, true
		c.Restart(0)
		time.Sleep(2 * time.Minute)
		require.Equal(c.T, 1, logs[1].count("a node of another cluster answers at a member's address"))
		require.Equal(c.T, 1, logs[2].count("a node of another cluster answers at a member's address"))
		sim.PutTestValue(c, 0, "k", 1)
		alone = false // too late: the directory is of its cluster
		c.Crash(0)
		c.Restart(0)
		time.Sleep(2 * time.Minute)
		require.Equal(c.T, 1, logs[0].count("a seed belongs to another cluster"))
	})
}

// TestSimClockReported: a node whose clock is wrong says so, and when it is right again.
func TestSimClockReported(t *testing.T) {
	var log journal
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		if i == 1 {
			o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Skew(1, 10*time.Second)
		time.Sleep(20 * time.Second)
		require.Equal(c.T, 1, log.count("clock of this node is far from"))
		c.Skew(1, 0)
		time.Sleep(20 * time.Second)
		require.Equal(c.T, 1, log.count("clock of this node is right again"))
	})
}

// TestMovedMember: a member does not start as one of another data centre, unless it is alone.
func TestMovedMember(t *testing.T) {
	centre := "a"
	sim.Run(t, 1, &kvtest.Options{Nodes: 1, Spares: 1, Configure: func(_ int, o *kvstore.Options) { o.DataCenter = centre }}, func(c *kvtest.Cluster) {
		sim.PutTestValue(c, 0, "k", 1)
		c.Stop(0)
		centre = "b"
		c.Restart(0)
		sim.WaitUntil(c, time.Minute, "the new data centre", func() bool { return c.Node(0).DB().Ring().Nodes()[0].DataCenter == "b" })
		c.Restart(1)
		sim.AwaitStableMembership(c)
		sim.RequireTestValue(c, 1, "k", 1, kvstore.LocalQuorum)
		c.Stop(1)
		_, err := kvstore.Open("/node", &kvstore.Options{FS: c.Node(1).Disk(), DataCenter: "c", Listen: "x:1", Transport: transport.NewNetwork(nil).Transport("x")})
		require.ErrorIs(c.T, err, kvstore.ErrInvalid)
		require.ErrorContains(c.T, err, `is in data centre "b"`)
	})
}
