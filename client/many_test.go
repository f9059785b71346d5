package client_test

import (
	"bytes"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// batchOf gives n keys of a group, and a batch that puts them.
func batchOf(g kvstore.Group, n int, valueOf func(key string) []byte) (keys []string, b *kvstore.Batch) {
	b = new(kvstore.Batch)
	for i := range n {
		keys = append(keys, g.Key(key(i)))
		b.Put(keys[i], valueOf(keys[i]))
	}
	return keys, b
}

// valueFor gives each key a value of its own. Some are empty, and some too large to share memory with others.
func valueFor(key string) []byte { return bytes.Repeat([]byte(key), int(key[len(key)-1])%24) }

// TestItemsOutlastLaterCalls: calls for many keys use their memory again, but never that of the items which they have given.
func TestItemsOutlastLaterCalls(t *testing.T) {
	const keysEach, rounds = 60, 4
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		var callers sync.WaitGroup
		for caller, kv := range []kvstore.KV{cl, cl, cl, c.Node(0).DB(), c.Node(1).DB()} {
			callers.Go(func() {
				var kept []kvstore.Item
				for round := range rounds {
					g := kvstore.Group(fmt.Sprint(caller, "/", round))
					keys, b := batchOf(g, keysEach, valueFor)
					assert.NoError(t, kv.Apply(ctx, b))
					items, err := kv.GetMany(ctx, keys)
					assert.NoError(t, err)
					kept = append(kept, items...)
					for it, err := range kv.Scan(ctx, g) {
						assert.NoError(t, err)
						kept = append(kept, it)
					}
				}
				assert.Len(t, kept, 2*rounds*keysEach)
				for _, it := range kept {
					assert.True(t, it.Found())
					assert.Equal(t, valueFor(it.Key), it.Value)
				}
			})
		}
		callers.Wait()
	})
}

// TestBatchOutlastsItsMessage: an owner at which a batch waits for a ballot still has the records afterwards.
func TestBatchOutlastsItsMessage(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		keys, b := batchOf("g", 20, valueFor)
		promised := make(chan struct{})
		tell := sync.OnceFunc(func() { close(promised) })
		var update sync.WaitGroup
		defer update.Wait()
		update.Go(func() {
			_, _ = c.Node(1).DB().Update(ctx, keys[0], func(kvstore.Item) ([]byte, error) { // Either write may win.
				tell()
				time.Sleep(20 * time.Millisecond)
				return []byte("updated"), nil
			})
		})
		<-promised
		require.NoError(t, c.Node(0).DB().Apply(ctx, b, kvstore.All))
		for _, node := range c.Running() {
			for _, key := range keys[1:] {
				require.Equal(t, valueFor(key), get(t, node.DB(), key, kvstore.One).Value)
			}
		}
	})
}

// TestGarbageOfManyKeys bounds the bytes that a client and three nodes allocate for each key, with those of the network in memory.
func TestGarbageOfManyKeys(t *testing.T) {
	if effort.Race {
		t.Skip("under the race detector a sync.Pool drops things by chance")
	}
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		keys, b := batchOf("g", 100, func(string) []byte { return make([]byte, 100) })
		require.NoError(t, cl.Apply(ctx, b, kvstore.All))
		// The least of several calls is taken, since a collection empties the pools and the nodes have other work.
		bytesForEachKey := func(call func() error) int {
			least := ^uint64(0)
			for range 20 {
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				err := call()
				runtime.ReadMemStats(&after)
				require.NoError(t, err)
				least = min(least, after.TotalAlloc-before.TotalAlloc)
			}
			return int(least) / len(keys)
		}
		getMany := func() error { return errOf(cl.GetMany(ctx, keys)) }
		list := func() (last error) {
			for _, last = range cl.Scan(ctx, kvstore.Group("g")) {
			}
			return last
		}
		apply := func() error { return cl.Apply(ctx, b) }
		assert.Less(t, bytesForEachKey(getMany), 1800, "GetMany")
		assert.Less(t, bytesForEachKey(list), 1300, "a listing")
		assert.Less(t, bytesForEachKey(apply), 3500, "a batch")
	})
}
