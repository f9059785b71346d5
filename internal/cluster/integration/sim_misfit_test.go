//go:build system || invariants

package integration_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSeparateStoresSaySo: two nodes that name each other as seeds, and can never be one cluster, advise
// for as long as both run.
func TestSeparateStoresSaySo(t *testing.T) {
	for advice, prepare := range map[string]func(*kvtest.Cluster) (secondID string){
		"a seed belongs to another cluster": func(c *kvtest.Cluster) string {
			c.Restart(1)
			sim.PutTestValue(c, 1, "k", 2)
			c.Stop(1)
			return c.Node(1).ID()
		},
		"a copy of the same directory": func(c *kvtest.Cluster) string {
			c.PutDisk(1, c.Node(0).Disk().CrashSynced())
			return c.Node(0).ID()
		},
	} {
		t.Run(advice, func(t *testing.T) {
			var seeds []string
			var secondID string
			o := &kvtest.Options{Nodes: 1, Spares: 1, Configure: func(i int, o *kvstore.Options) {
				o.Seeds, o.Bootstrap, o.Expect = seeds, false, 0
				if i == 1 && secondID != "" {
					o.NodeID = secondID
				}
			}}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				sim.PutTestValue(c, 0, "k", 1)
				c.Stop(0)
				secondID = prepare(c)
				seeds = []string{c.Node(0).Addr(), c.Node(1).Addr()}
				c.Restart(0)
				c.Restart(1)
				advised := func() bool {
					return strings.Contains(sim.Status(c, 0).Advice, advice) && strings.Contains(sim.Status(c, 1).Advice, advice)
				}
				sim.WaitUntil(c, 15*time.Second, "the advice", advised)
				for range 200 {
					time.Sleep(time.Second)
					require.True(t, advised())
				}
				c.Stop(1)
				c.Retire(1)
				sim.WaitUntil(c, time.Minute, "the end of the advice", func() bool { return sim.Status(c, 0).Advice == "" })
			})
		})
	}
}

func TestANodeThatIsTurnedAwayIsInTheAdvice(t *testing.T) {
	first := launch.Open(t, "", &kvstore.Options{NodeID: "first", Listen: "127.0.0.1:0", ClusterKey: []byte("the key of the member")})
	launch.AwaitReady(t, first)
	launch.Open(t, "", &kvstore.Options{NodeID: "second", Listen: "127.0.0.1:0", ClusterKey: []byte("the key of a stranger"), Seeds: []string{first.Addr()}})
	require.Eventually(t, func() bool {
		s, err := first.Status(ctx)
		return err == nil && strings.Contains(s.Advice, "turned away a node")
	}, time.Minute, 10*time.Millisecond)
}
