package client_test

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// putTogether has n puts under way at once, all of keys whose first owner is node 0. It tells how many
// each node has coordinated.
func putTogether(c *kvtest.Cluster, cl *client.Client, n int, opts ...kvstore.PutOption) []int {
	counts := make([]int, len(c.Nodes()))
	for _, node := range c.Running() {
		counts[node.Index] -= int(node.DB().Metrics().Puts)
	}
	var puts sync.WaitGroup
	for i := 0; n > 0; i++ {
		if owners(cl.Ring(), key(i))[0] != 0 {
			continue
		}
		n--
		puts.Go(func() { assert.NoError(c.T, errOf(cl.Put(ctx, key(i), []byte(c.Now().String()), opts...))) })
		synctest.Wait()
	}
	puts.Wait()
	for _, node := range c.Running() {
		counts[node.Index] += int(node.DB().Metrics().Puts)
	}
	return counts
}

func TestBundles(t *testing.T) {
	sim.Settled(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96, kvstore.IfAbsent))
		require.Equal(t, []int{7, 0, 0}, putTogether(c, cl, 7), "too few")
		require.Equal(t, []int{32, 32, 32}, putTogether(c, cl, 96))
		require.Equal(t, []int{36, 32, 32}, putTogether(c, cl, 100), "all are full")
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96, kvstore.One))
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96), "behind writes at One")
		time.Sleep(time.Second)
		require.Equal(t, []int{32, 32, 32}, putTogether(c, cl, 96))
		get(t, cl, keyAt(cl.Ring(), 0), kvstore.One)
		time.Sleep(time.Minute)
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96), "it reads at One")
		require.Equal(t, []int{96, 0, 0}, putTogether(c, c.Client(&client.Options{Read: kvstore.One}), 96))

		favourites := map[int]*client.Client{}
		for seed := range uint64(12) {
			cl := c.Client(&client.Options{Seed: seed + 1})
			counts := putTogether(c, cl, 30)
			require.GreaterOrEqual(t, slices.Max(counts), 30-7)
			favourites[slices.Index(counts, slices.Max(counts))] = cl
		}
		require.Len(t, favourites, 3)
		c.Crash(2)
		time.Sleep(5 * time.Second)
		require.Equal(t, []int{32, 32, 0}, putTogether(c, favourites[2], 64))
	})
}

// TestNoBundles: by these defaults of the nodes it matters which owner has a write.
func TestNoBundles(t *testing.T) {
	for _, configure := range []func(int, *kvstore.Options){
		func(_ int, o *kvstore.Options) { o.Read = kvstore.One },
		func(_ int, o *kvstore.Options) { o.Write = kvstore.One },
		func(_ int, o *kvstore.Options) { o.Conflicts = kvstore.KeepSiblings },
	} {
		sim.Settled(t, &kvtest.Options{Nodes: 3, Configure: configure}, func(t *testing.T, c *kvtest.Cluster) {
			require.Equal(t, []int{96, 0, 0}, putTogether(c, c.Client(nil), 96))
		})
	}
}
