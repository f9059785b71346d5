//go:build system || invariants

package nodetest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// causalCalls are the calls whose write one owner coordinates. Each changes the key in such a
// way that count tells how often that was done.
var causalCalls = []struct {
	name  string
	do    func(ctx context.Context, db *kvstore.DB, key string, i int, level kvstore.Consistency) error
	count func(db *kvstore.DB, key string) (int, error)
}{
	{"Update", func(ctx context.Context, db *kvstore.DB, key string, _ int, level kvstore.Consistency) error {
		_, err := db.Update(ctx, key, sim.IncrementDecimal, level)
		return err
	}, func(db *kvstore.DB, key string) (n int, err error) {
		it, err := db.Get(ctx, key)
		if err == nil {
			_, err = fmt.Sscan(string(it.Value), &n)
		}
		return n, err
	}},
	{"Counter.Add", func(ctx context.Context, db *kvstore.DB, key string, _ int, level kvstore.Consistency) error {
		return db.Counter(key).Add(ctx, 1, level)
	}, func(db *kvstore.DB, key string) (int, error) {
		n, err := db.Counter(key).Value(ctx)
		return int(n), err
	}},
	{"Set.Add", func(ctx context.Context, db *kvstore.DB, key string, i int, level kvstore.Consistency) error {
		return db.Set(key).Add(ctx, fmt.Sprint(i), level)
	}, func(db *kvstore.DB, key string) (int, error) {
		all, err := db.Set(key).Elements(ctx)
		return len(all), err
	}},
	{"a counter of a Map", func(ctx context.Context, db *kvstore.DB, key string, _ int, level kvstore.Consistency) error {
		return db.Map(key).Counter("n").Add(ctx, 1, level)
	}, func(db *kvstore.DB, key string) (int, error) {
		n, err := db.Map(key).Counter("n").Value(ctx)
		return int(n), err
	}},
	{"Put with Replaces", func(ctx context.Context, db *kvstore.DB, key string, i int, level kvstore.Consistency) error {
		_, err := db.Put(ctx, key, fmt.Append(nil, i), kvstore.Replaces(kvstore.Version{}), level)
		return err
	}, siblings},
	{"Apply with Replaces", func(ctx context.Context, db *kvstore.DB, key string, i int, level kvstore.Consistency) error {
		var b kvstore.Batch
		b.Put(key, fmt.Append(nil, i), kvstore.Replaces(kvstore.Version{}))
		return db.Apply(ctx, &b, level)
	}, siblings},
}

// siblings is how many values stand beside each other at a key.
func siblings(db *kvstore.DB, key string) (int, error) {
	it, err := db.Get(ctx, key)
	return max(1, len(it.Siblings())), err
}

// TestSimHangingOwner: while one node hangs, its process, its disk or the way to it, causal
// writes through the others go to the next owner: the first that notices takes a fraction
// of a second, and the rest no longer than ever. When the node goes on everything was done
// once.
func TestSimHangingOwner(t *testing.T) {
	effort.SkipInQuickRun(t)
	const hangs, calls = 8 * time.Second, 20
	for _, fault := range []struct {
		name  string
		begin func(c *kvtest.Cluster, i int)
	}{
		{"process", func(c *kvtest.Cluster, i int) { c.Freeze(i, hangs) }},
		{"disk", func(c *kvtest.Cluster, i int) {
			c.SlowDisk(i, hangs)
			key := "other"
			for sim.OwnersOf(c, key)[0] != i {
				key += "."
			}
			_, err := c.Node((i+1)%3).DB().Put(ctx, key, []byte("v")) // which is how it finds out
			require.NoError(c.T, err)
			time.Sleep(400 * time.Millisecond)
		}},
		{"way to it", func(c *kvtest.Cluster, i int) {
			for other := range c.Nodes() {
				c.Cut(other, i)
			}
		}},
	} {
		for _, nodes := range []int{3, 5} {
			for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
				t.Run(fmt.Sprintf("%s, %d nodes, %v", fault.name, nodes, level), func(t *testing.T) {
					sim.Run(t, 1, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
						sim.AwaitMembers(c, nodes)
						c.Settle()
						sick := sim.OwnersOf(c, causalCalls[0].name)[0]
						var keys []string
						for i, call := range causalCalls { // all have the same first owner
							key := call.name
							for n := 0; sim.OwnersOf(c, key)[0] != sick; n++ {
								key = fmt.Sprint(call.name, n)
							}
							keys = append(keys, key)
							for n := range c.Nodes() {
								require.NoError(c.T, causalCalls[i].do(ctx, c.Node(n).DB(), key, -n-1, level))
							}
						}
						fault.begin(c, sick)
						time.Sleep(20 * time.Millisecond)
						began := c.Now()
						for i, call := range causalCalls {
							var took []time.Duration
							for n := range calls {
								via := (sick + 1 + n%(nodes-1)) % nodes
								start := c.Now()
								require.NoError(c.T, call.do(ctx, c.Node(via).DB(), keys[i], n, level))
								took = append(took, c.Now()-start)
							}
							slices.Sort(took)
							c.T.Logf("%s: median %v, worst %v", call.name, took[calls/2], took[calls-1])
							require.Less(c.T, took[calls/2], 50*time.Millisecond, call.name)
							require.Less(c.T, took[calls-1], 500*time.Millisecond, call.name)
						}
						require.Less(c.T, c.Now()-began, hangs/2)
						c.SlowDisk(sick, 0)
						c.Heal()
						time.Sleep(2 * hangs)
						c.Settle()
						for i, call := range causalCalls {
							for n := range c.Nodes() {
								count, err := call.count(c.Node(n).DB(), keys[i])
								require.NoError(c.T, err)
								require.Equal(c.T, nodes+calls, count, call.name)
							}
						}
					})
				})
			}
		}
	}
}

// TestSimHangsMidway: a node hangs for a while at any moment while others count through all
// nodes. Those calls wait that it had taken already, up to their deadlines, and no others;
// what was acknowledged counts once, and what failed at most once.
func TestSimHangsMidway(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunSeedsOfSlowTest(t, 16, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = 1500 * time.Millisecond }}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			draw := rand.New(rand.NewPCG(seed, 1))
			const clients = 4 // at each healthy node
			counts := causalCalls[:4]
			var mu sync.Mutex
			acked, unknown, slow := make([]int, len(counts)), make([]int, len(counts)), 0
			over := make(chan struct{})
			var wg sync.WaitGroup
			for client := range 2 * clients {
				wg.Go(func() {
					for n := 0; ; n++ {
						select {
						case <-over:
							return
						case <-time.After(time.Duration(5+client) * time.Millisecond):
						}
						i := (client + n) % len(counts)
						start := c.Now()
						err := counts[i].do(ctx, c.Node(client%2).DB(), counts[i].name, client<<20|n, kvstore.Quorum)
						mu.Lock()
						if c.Now()-start > 700*time.Millisecond {
							slow++
						}
						switch {
						case err == nil:
							acked[i]++
						case kvstore.OutcomeOf(err) == kvstore.Unknown:
							unknown[i]++
						case !errors.Is(err, kvstore.ErrConflict):
							c.T.Error(err)
						}
						mu.Unlock()
					}
				})
			}
			const freezes = 3
			for range freezes {
				time.Sleep(300*time.Millisecond + time.Duration(draw.Int64N(int64(20*time.Millisecond))))
				d := time.Duration(draw.Int64N(int64(2500 * time.Millisecond)))
				c.Freeze(2, d)
				time.Sleep(d)
			}
			time.Sleep(300 * time.Millisecond)
			close(over)
			wg.Wait()
			time.Sleep(10 * time.Second)
			c.Settle()
			require.LessOrEqual(c.T, slow, freezes*2*clients)
			for i, call := range counts {
				require.Greater(c.T, acked[i], 100, call.name)
				for n := range c.Nodes() {
					count, err := call.count(c.Node(n).DB(), call.name)
					require.NoError(c.T, err)
					require.GreaterOrEqual(c.T, count, acked[i], call.name)
					require.LessOrEqual(c.T, count, acked[i]+unknown[i], call.name)
				}
			}
			c.T.Log("acknowledged", acked, "unknown", unknown, "slow", slow)
		})
	})
}

// TestSimHangingOwnerKeeps: without the question the owner that hangs is given the write, and
// keeps it.
func TestSimHangingOwnerKeeps(t *testing.T) {
	sim.DisableRule(t, defences.OneCoordinatorProbe)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sick := sim.OwnersOf(c, "k")[0]
		c.Freeze(sick, 5*time.Second)
		start := c.Now()
		require.NoError(c.T, c.Node((sick+1)%3).DB().Counter("k").Add(ctx, 1, kvstore.LocalQuorum)) // which is causal
		require.Greater(c.T, c.Now()-start, 4*time.Second)
	})
}

// TestSimHangsOfTwo: with one of three nodes dead and another one hanging, the last one goes on
// at One, and says at Quorum that time ran out.
func TestSimHangsOfTwo(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Read, o.MaxRequest = kvstore.One, 3*time.Second }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for _, call := range causalCalls {
			require.NoError(c.T, call.do(ctx, c.Node(0).DB(), call.name, -1, kvstore.All))
		}
		c.Crash(2)
		time.Sleep(time.Second)
		c.Freeze(1, 10*time.Second)
		time.Sleep(20 * time.Millisecond)
		for _, call := range causalCalls {
			start := c.Now()
			require.NoError(c.T, call.do(ctx, c.Node(0).DB(), call.name, 1, kvstore.One), call.name)
			require.Less(c.T, c.Now()-start, 500*time.Millisecond, call.name)
		}
		err := c.Node(0).DB().Counter("other").Add(ctx, 1, kvstore.Quorum)
		require.ErrorContains(c.T, err, "deadline exceeded")
		require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err), "no majority has promised its ballot")
		c.Restart(2)
		time.Sleep(20 * time.Second)
		c.Settle()
		for _, call := range causalCalls {
			for _, n := range c.Nodes() {
				count, err := call.count(n.DB(), call.name)
				require.NoError(c.T, err)
				require.Equal(c.T, 2, count, call.name)
			}
		}
	})
}
