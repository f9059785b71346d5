//go:build (system || invariants) && unix

package upgrade

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/launch"
)

// testClient checks that a client explains why an old node cannot serve it, and works without that node.
func testClient(t *testing.T, before, after build) {
	nodes := smallCluster(t, 2)
	startAll(t, nodes, before)
	seeds := []string{nodes[0].Listen, nodes[1].Listen}
	_, err := client.Dial(t.Context(), seeds, nil)
	require.ErrorContains(t, err, "upgrade the older node")

	roll(t, nodes, after, nodes[1])
	c, err := client.Dial(t.Context(), seeds, nil)
	require.NoError(t, err)
	defer c.Close()
	for i := range 20 {
		require.NoError(t, c.Counter(fmt.Sprint(i)).Add(t.Context(), 1))
	}
	require.Equal(t, []string{nodes[1].ID}, c.Metrics().Connected)
}

// testSetSearch checks that Contains works both through a node that returns the whole set and through one that
// searches it.
func testSetSearch(t *testing.T, before, after build) {
	nodes := smallCluster(t, 2)
	startAll(t, nodes, before)
	nodes[0].must(t, question{Do: "add", Key: "set", Value: "a"})
	roll(t, nodes, after, nodes[1])
	for _, n := range nodes {
		c, err := client.Dial(t.Context(), []string{n.Listen}, &client.Options{SeedsOnly: true})
		require.NoError(t, err)
		defer c.Close()
		for element, want := range map[string]bool{"a": true, "b": false} {
			got, err := c.Set("set").Contains(t.Context(), element)
			require.NoError(t, err)
			require.Equal(t, want, got, "%s at %s", element, n.ID)
		}
	}
}

// A stuckContext blocks the call that asks for its deadline, which keeps that call under way.
type stuckContext struct {
	context.Context
	asked func()
}

func (c stuckContext) Deadline() (time.Time, bool) {
	c.asked()
	<-c.Done()
	return time.Time{}, false
}

// testRefusedClient checks that an old client treats the refusals of MaxCalls as an overload, within its retry budget.
func testRefusedClient(t *testing.T, before, _ build) {
	addr := launch.NewNodes(t, 1)[0].Addr
	db, err := kvstore.Open("", &kvstore.Options{Listen: addr, Partitions: 64, MaxCalls: 1})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Ready(t.Context()))
	ctx, release := context.WithCancel(t.Context())
	defer release()
	asked := make(chan struct{})
	go func() { _, _ = db.Put(stuckContext{ctx, sync.OnceFunc(func() { close(asked) })}, "held", nil) }()
	<-asked

	host := &node{Dir: t.TempDir(), ID: "host", Memory: 32 << 20}
	host.start(t, before)
	defer host.stop(t)
	const calls = 300
	began := time.Now()
	retries := host.must(t, question{Do: "expect refusals", Key: "k", Value: addr, Delta: calls}).Count
	require.Positive(t, retries)
	require.Less(t, retries, int64(calls/2))
	// The client also probes a node at which its calls fail, at most once a second.
	probes := int64(db.Metrics().RefusedCalls) - calls - retries
	require.GreaterOrEqual(t, probes, int64(0))
	require.LessOrEqual(t, probes, 1+int64(time.Since(began)/time.Second))
}
