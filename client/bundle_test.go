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
	"example.com/kvstore/internal/test/effort"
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
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96, kvstore.IfAbsent))
		require.Equal(t, []int{7, 0, 0}, putTogether(c, cl, 7), "too few")
		require.Equal(t, []int{32, 32, 32}, putTogether(c, cl, 96))
		require.Equal(t, []int{36, 32, 32}, putTogether(c, cl, 100), "all are full")
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96, kvstore.One))
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96), "behind writes at One")
		time.Sleep(time.Second)
		require.Equal(t, []int{32, 32, 32}, putTogether(c, cl, 96))
		var b kvstore.Batch
		b.Put(key(0), nil, kvstore.One)
		require.NoError(t, cl.Apply(ctx, &b))
		require.Equal(t, []int{96, 0, 0}, putTogether(c, cl, 96), "behind an entry at One")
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
		sim.RunWhenReady(t, &kvtest.Options{Nodes: 3, Configure: configure}, func(t *testing.T, c *kvtest.Cluster) {
			require.Equal(t, []int{96, 0, 0}, putTogether(c, c.Client(nil), 96))
		})
	}
}

// batchTogether writes and reads the first n keys with one call each. It tells how many puts and how many gets each
// node has coordinated.
func batchTogether(c *kvtest.Cluster, cl *client.Client, n int, level kvstore.Consistency) (puts, gets []int) {
	puts, gets = make([]int, len(c.Nodes())), make([]int, len(c.Nodes()))
	count := func(sign int) {
		for _, node := range c.Running() {
			m := node.DB().Metrics()
			puts[node.Index] += sign * int(m.Puts)
			gets[node.Index] += sign * int(m.Gets)
		}
	}
	var b kvstore.Batch
	var keys []string
	for i := range n {
		keys = append(keys, key(i))
		b.Put(key(i), []byte(key(i)))
	}
	count(-1)
	require.NoError(c.T, cl.Apply(ctx, &b, level))
	time.Sleep(100 * time.Millisecond) // for the owners that the level does not wait for
	items, err := cl.GetMany(ctx, keys, level)
	require.NoError(c.T, err)
	count(1)
	for i, it := range items {
		require.Equal(c.T, keys[i], string(it.Value))
	}
	return puts, gets
}

func TestBatchesAreBundled(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		atFirstOwners := func(n int) []int {
			counts := make([]int, 3)
			for i := range n {
				counts[owners(cl.Ring(), key(i))[0]]++
			}
			return counts
		}
		atOneNode := make([]int, 3)
		atOneNode[owners(cl.Ring(), key(0))[0]] = 128
		for _, step := range []struct {
			name  string
			keys  int
			level kvstore.Consistency
			want  []int
		}{
			{"a small batch", 128, kvstore.Quorum, atOneNode},
			{"a large one", 129, kvstore.Quorum, atFirstOwners(129)},
			{"below a quorum", 128, kvstore.One, atFirstOwners(128)},
			{"in a client that reads at One", 128, kvstore.Quorum, atFirstOwners(128)},
		} {
			puts, gets := batchTogether(c, cl, step.keys, step.level)
			require.Equal(t, step.want, puts, step.name)
			require.Equal(t, step.want, gets, step.name)
		}
	})
}

// Bundles go to owners only, and keep the order of the writes to a key.
func TestBundledBatchAmongManyNodes(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 6}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		var b kvstore.Batch
		var keys []string
		for i := range 60 {
			keys = append(keys, key(i))
			b.Put(key(i), []byte("first"))
		}
		for _, k := range slices.Backward(keys) {
			b.Put(k, []byte("last"))
		}
		require.NoError(t, cl.Apply(ctx, &b))
		require.LessOrEqual(t, cl.Metrics().Calls, uint64(4), "any 4 of 6 nodes include one of 3 owners")
		items, err := cl.GetMany(ctx, keys)
		require.NoError(t, err)
		for _, it := range items {
			require.Equal(t, "last", string(it.Value), it.Key)
		}
	})
}

func TestStrongCallsAreBundledUnlessTheirKeysAreHot(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		var keys []string
		ring := c.Client(nil).Ring()
		for i := 0; len(keys) < 96; i++ {
			if owners(ring, key(i))[0] == 0 {
				keys = append(keys, key(i))
			}
		}
		for _, call := range []func(*client.Client, string) error{
			func(cl *client.Client, key string) error { return cl.Counter(key).Add(ctx, 1) },
			func(cl *client.Client, key string) error { return cl.Touch(ctx, key, time.Hour) },
		} {
			callsByNode := func(cl *client.Client, keys []string) []int {
				counts := make([]int, 3)
				count := func(sign int) {
					for _, node := range c.Running() {
						counts[node.Index] += sign * int(node.DB().Metrics().Updates)
					}
				}
				count(-1)
				var calls sync.WaitGroup
				for _, key := range keys {
					calls.Go(func() { assert.NoError(t, call(cl, key)) })
					synctest.Wait()
				}
				calls.Wait()
				count(1)
				return counts
			}
			cl := c.Client(nil)
			require.Equal(t, 64, slices.Max(callsByNode(cl, keys)))
			callsByNode(cl, keys)
			require.Equal(t, []int{96, 0, 0}, callsByNode(cl, keys), "the same keys a third time")
			require.Equal(t, []int{96, 0, 0}, callsByNode(c.Client(nil), slices.Repeat(keys[:1], 96)), "one key")
		}
	})
}

func TestBundledAdditionsApplyAtMostOnce(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		// Each client uses each key once, so that all keys seem cold and different owners compete for them.
		const clients, keys = 3, 96
		var results [keys][clients]error
		var calls sync.WaitGroup
		var all []*client.Client
		for i := range clients {
			all = append(all, c.Client(&client.Options{Seed: uint64(i + 1)}))
		}
		var first sync.Once
		oneReturned := make(chan struct{})
		for i, cl := range all {
			for k := range keys {
				calls.Go(func() {
					results[k][i] = cl.Counter(key(k)).Add(ctx, 1<<(8*i))
					first.Do(func() { close(oneReturned) })
				})
			}
		}
		<-oneReturned
		c.Crash(0)
		calls.Wait()

		for k := range keys {
			sum, err := c.Node(1).DB().Counter(key(k)).Value(ctx, kvstore.Strong)
			require.NoError(t, err)
			for i, result := range results[k] {
				applied := int(uint8(sum >> (8 * i)))
				switch {
				case result == nil:
					require.Equal(t, 1, applied)
				case kvstore.OutcomeOf(result) == kvstore.NotApplied:
					require.Zero(t, applied, result)
				default:
					require.LessOrEqual(t, applied, 1, result)
				}
			}
		}
	})
}
