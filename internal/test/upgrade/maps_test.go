//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// testMaps checks that old and new nodes build on each other's changes of a map. Map.Put and Map.Delete need only
// one new node, even if that node holds no replica of the key.
func testMaps(t *testing.T, before, after build) {
	ctx := t.Context()
	dial := func(n *node, seedsOnly bool) *client.Client {
		c, err := client.Dial(ctx, []string{n.Listen}, &client.Options{SeedsOnly: seedsOnly})
		require.NoError(t, err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	nodes := smallCluster(t, 4)
	startAll(t, nodes, before)

	roll(t, nodes, after, nodes[3])
	viaOld := dial(nodes[0], true)
	viaNew := dial(nodes[3], true)
	viaAny := dial(nodes[3], false)
	for i := range 20 {
		key := fmt.Sprint("map ", i)
		require.NoError(t, viaOld.Map(key).Register("count").Put(ctx, []byte("text")))
		require.NoError(t, viaOld.Map(key).Counter("deleted").Add(ctx, 1))
		require.NoError(t, viaNew.Map(key).Put(ctx, "count", []byte("40"), kvstore.One))
		require.NoError(t, viaAny.Map(key).Delete(ctx, "deleted", kvstore.All))
		require.NoError(t, viaOld.Map(key).Counter("count").Add(ctx, 1, kvstore.One))
		require.NoError(t, viaNew.Map(key).Counter("count").Add(ctx, 1, kvstore.One))

		fields, err := viaOld.Map(key).All(ctx, kvstore.All)
		require.NoError(t, err)
		require.Equal(t, map[string][]byte{"count": []byte("42")}, fields)
		fromOld, err := viaOld.Get(ctx, key, kvstore.All)
		require.NoError(t, err)
		fromNew, err := viaNew.Get(ctx, key, kvstore.All)
		require.NoError(t, err)
		require.Equal(t, fromOld.Value, fromNew.Value)
	}

	// Nodes of both versions answer with one field of a large map.
	require.NoError(t, viaNew.Map("large").Put(ctx, "padding", make([]byte, 10_000)))
	for i, c := range []*client.Client{viaOld, viaNew, viaOld} {
		sum, err := c.Map("large").Counter("sum").AddAndGet(ctx, 1)
		require.NoError(t, err)
		require.EqualValues(t, i+1, sum)
		text, err := c.Map("large").Get(ctx, "sum")
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(sum), string(text))
		_, err = c.Map("large").Get(ctx, "absent")
		require.ErrorIs(t, err, kvstore.ErrNotFound)
	}
}
