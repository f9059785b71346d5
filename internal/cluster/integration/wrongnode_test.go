//go:build system || invariants

package integration_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/transport"
)

// reachesAllNodes reports whether every node can write to all owners, and the client reaches every node.
func reachesAllNodes(cl *client.Client, dbs ...*kvstore.DB) bool {
	for _, db := range dbs {
		if _, err := db.Put(ctx, "k", nil, kvstore.All); err != nil {
			return false
		}
	}
	for _, n := range cl.Ring().Nodes() {
		if _, err := cl.Node(n.ID).Status(ctx); err != nil {
			return false
		}
	}
	return len(cl.Ring().Nodes()) == len(dbs)
}

func awaitAllNodesReached(c *kvtest.Cluster, cl *client.Client) {
	sim.WaitUntil(c, 20*time.Second, "all nodes are reached", func() bool {
		return reachesAllNodes(cl, c.Node(0).DB(), c.Node(1).DB(), c.Node(2).DB())
	})
}

func TestSimStaleNameIsDialedAgain(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		early := c.Client(nil)
		c.Redirect(2, 1)
		c.Stop(2)
		time.Sleep(4 * time.Second)
		c.Restart(2)
		late := c.Client(nil, 2) // A stale seed still leads to the cluster.
		for range 100 {
			_, err := late.Put(ctx, "k", nil)
			require.NoError(t, err)
			time.Sleep(50 * time.Millisecond)
		}
		_, err := c.Node(0).DB().Put(ctx, "k", nil, kvstore.All)
		require.ErrorIs(t, err, kvstore.ErrUnavailable)
		require.NotContains(t, err.Error(), "owns no copy")
		c.Heal()
		awaitAllNodesReached(c, early)
		awaitAllNodesReached(c, late)
	})
}

func TestSimSwappedNamesAreDialedAgain(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		c.Crash(1)
		c.Crash(2)
		c.Redirect(1, 2)
		c.Redirect(2, 1)
		c.Restart(1)
		c.Restart(2)
		time.Sleep(15 * time.Second)
		c.Heal()
		awaitAllNodesReached(c, cl)
	})
}

func TestSimNodeJoinsAfterItsNameWasStale(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 2, Spares: 1}, func(t *testing.T, c *kvtest.Cluster) {
		c.Redirect(2, 1)
		c.Restart(2)
		time.Sleep(3 * time.Second)
		c.Heal()
		sim.AwaitMembers(c, 3)
		awaitAllNodesReached(c, c.Client(nil))
	})
}

func TestSimNameThatLedToANonMemberIsDialedAgain(t *testing.T) {
	o := &kvtest.Options{Spares: 1, Configure: func(i int, o *kvstore.Options) {
		if i == 3 {
			o.Seeds = []string{"nowhere:7000"}
		}
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil, 0)
		c.Restart(3)
		c.Redirect(2, 3)
		c.Stop(2)
		time.Sleep(4 * time.Second)
		c.Heal()
		c.Restart(2)
		awaitAllNodesReached(c, cl)
	})
}

// The nodes share a certificate, so TLS cannot tell them apart.
func TestStaleNameWithTLS(t *testing.T) {
	const token = "the token of the test's client"
	ca := newAuthority(t, "cluster")
	config := &tls.Config{RootCAs: ca.pool, Certificates: []tls.Certificate{ca.certificate("127.0.0.1")}}
	var first string
	var dbs []*kvstore.DB
	for i := range 3 {
		o := &kvstore.Options{NodeID: fmt.Sprint("n", i), Listen: "127.0.0.1:0", TLS: config, GossipInterval: 50 * time.Millisecond}
		o.ClientToken = token
		if i > 0 {
			first = launch.FirstMemberAddr(t, dbs[0])
			o.Seeds = []string{first}
			o.Transport = misdirectFirstDial(first)
		}
		dbs = append(dbs, launch.Open(t, "", o))
		launch.AwaitReady(t, dbs...)
	}
	cl, err := client.Dial(ctx, []string{first}, &client.Options{TLS: config, Token: token, Transport: misdirectFirstDial(first)})
	require.NoError(t, err)
	defer cl.Close()
	require.Eventually(t, func() bool { return reachesAllNodes(cl, dbs...) }, time.Minute, 50*time.Millisecond)
}

// misdirectFirstDial returns a TCP transport on which the first dial of any other address reaches target.
func misdirectFirstDial(target string) transport.Transport {
	var done atomic.Bool
	return transport.Stream{
		Listen: func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			if addr != target && !done.Swap(true) {
				addr = target
			}
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
	}
}
