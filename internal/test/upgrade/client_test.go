//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/client"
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
