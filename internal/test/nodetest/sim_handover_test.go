//go:build system || invariants

package nodetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// wrongClocks are too far from the others' by a little and by much, either way.
var wrongClocks = []time.Duration{10 * time.Second, -10 * time.Second, time.Hour, -time.Hour}

// TestSimHandOver: a node whose clock is wrong serves its callers as any other does, since
// healthy members coordinate their calls: reads, plain and causal writes, and all that is
// made of these. Values expire when they should, and sessions go forward.
func TestSimHandOver(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, wrong := range wrongClocks {
		t.Run(fmt.Sprint(wrong), func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				for id := range 10 {
					sim.PutTestValue(c, 0, fmt.Sprint("old", id), id)
				}
				c.Skew(2, wrong)
				time.Sleep(sim.ClockJumpDetectionTime)
				for id := range 10 {
					old, fresh := fmt.Sprint("old", id), fmt.Sprint("fresh", id)
					sim.RequireTestValue(c, 2, old, id)
					sim.PutTestValue(c, 0, fresh, id)
					sim.RequireTestValue(c, 2, fresh, id)
					v := sim.PutTestValue(c, 2, fresh, 100+id)
					sim.RequireTestValue(c, 1, fresh, 100+id)
					_, err := c.Node(2).Put(ctx, fresh, check.NewTestValue(fresh, 200+id, 80), kvstore.Replaces(v))
					require.NoError(c.T, err)
					sim.RequireTestValue(c, 0, fresh, 200+id)
					_, err = c.Node(2).Update(ctx, fresh, func(it kvstore.Item) ([]byte, error) {
						require.Equal(c.T, string(check.NewTestValue(fresh, 200+id, 80)), string(it.Value))
						return check.NewTestValue(fresh, 300+id, 80), nil
					})
					require.NoError(c.T, err)
					sim.RequireTestValue(c, 1, fresh, 300+id)
				}
				require.NoError(c.T, c.Node(2).Delete(ctx, "old0"))
				_, err := c.Node(2).Get(ctx, "old0")
				require.ErrorIs(c.T, err, kvstore.ErrNotFound)
				_, err = c.Node(2).Get(ctx, "never written")
				require.ErrorIs(c.T, err, kvstore.ErrNotFound)

				handedOverMany(c)
				handedOverTTL(c)
				handedOverSession(c)

				c.Skew(2, 0)
				time.Sleep(sim.ClockJumpDetectionTime)
				forwards := c.Node(2).DB().Metrics().Forwards
				sim.PutTestValue(c, 2, "old1", 500)
				sim.RequireTestValue(c, 2, "old1", 500)
				require.Equal(c.T, forwards, c.Node(2).DB().Metrics().Forwards, "it coordinates again")
				c.Check()
			})
		})
	}
}

// handedOverMany uses what is made of single calls, through node 2.
func handedOverMany(c *kvtest.Cluster) {
	var b kvstore.Batch
	var keys []string
	for id := range 5 {
		keys = append(keys, fmt.Sprint("many", id))
		b.Put(keys[id], check.NewTestValue(keys[id], id, 80))
	}
	require.NoError(c.T, c.Node(2).Apply(ctx, &b))
	items, err := c.Node(2).GetMany(ctx, keys)
	require.NoError(c.T, err)
	for id, it := range items {
		require.Equal(c.T, string(check.NewTestValue(keys[id], id, 80)), string(it.Value))
	}
	n := c.Node(2).DB().Counter("count")
	for range 3 {
		require.NoError(c.T, n.Add(ctx, 1))
	}
	count, err := n.Value(ctx)
	require.NoError(c.T, err)
	require.EqualValues(c.T, 3, count)
	scanned := 0
	for it, err := range c.Node(2).Scan(ctx, kvstore.Prefix("many")) {
		require.NoError(c.T, err)
		require.Contains(c.T, keys, it.Key)
		scanned++
	}
	require.Equal(c.T, len(keys), scanned)
}

// handedOverTTL writes and reads values that expire, through node 2.
func handedOverTTL(c *kvtest.Cluster) {
	for _, opts := range [][]kvstore.PutOption{nil, {kvstore.Replaces(kvstore.Version{})}} {
		for _, nodes := range [][2]int{{2, 0}, {0, 2}, {2, 2}} {
			key := fmt.Sprint("expires", len(opts), nodes)
			_, err := c.Node(nodes[0]).Put(ctx, key, check.NewTestValue(key, 1, 80), append(opts, kvstore.TTL(30*time.Second))...)
			require.NoError(c.T, err)
			time.Sleep(28 * time.Second)
			sim.RequireTestValue(c, nodes[1], key, 1)
			time.Sleep(4 * time.Second)
			_, err = c.Node(nodes[1]).Get(ctx, key)
			require.ErrorIs(c.T, err, kvstore.ErrNotFound, "%s", key)
			it, err := c.Node(nodes[1]).Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
				require.False(c.T, it.Found())
				return check.NewTestValue(key, 2, 80), nil
			}, kvstore.TTL(time.Minute))
			require.NoError(c.T, err)
			require.WithinDuration(c.T, time.Now().Add(time.Minute), it.Expires, time.Second)
			sim.PutTestValue(c, nodes[1], key, 3) // Check knows nothing of deadlines
		}
	}
}

// handedOverSession writes and reads at One in a session that visits all nodes.
func handedOverSession(c *kvtest.Cluster) {
	session := kvtest.WithSession(ctx)
	for id := range 60 {
		_, err := c.Node(id%3).Put(session, "session", check.NewTestValue("session", id, 80), kvstore.One)
		require.NoError(c.T, err)
		it, err := c.Node((id+1+id/3)%3).Get(session, "session", kvstore.One)
		require.NoError(c.T, err)
		require.Equal(c.T, string(check.NewTestValue("session", id, 80)), string(it.Value))
	}
}

// TestSimHandOverNobody: of two live nodes that disagree both refuse every call, and
// nothing is left of it.
func TestSimHandOverNobody(t *testing.T) {
	for _, wrong := range wrongClocks {
		t.Run(fmt.Sprint(wrong), func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				v := sim.PutTestValue(c, 0, "k", 0)
				c.Stop(1)
				c.Skew(2, wrong)
				time.Sleep(4 * sim.ClockJumpDetectionTime)
				for _, i := range []int{0, 2} {
					calls := map[string]func() error{
						"get":        func() error { _, err := c.Node(i).Get(ctx, "k"); return err },
						"get at one": func() error { _, err := c.Node(i).Get(ctx, "k", kvstore.One); return err },
						"put":        func() error { return putError(c, i) },
						"scan": func() error {
							for _, err := range c.Node(i).Scan(ctx) {
								return err
							}
							return nil
						},
						"causal put": func() error {
							_, err := c.Node(i).Put(ctx, "k", check.NewTestValue("k", 1+i, 80), kvstore.Replaces(v))
							return err
						},
						"update": func() error {
							_, err := c.Node(i).Update(ctx, "k", func(kvstore.Item) ([]byte, error) { return check.NewTestValue("k", 10+i, 80), nil })
							return err
						},
					}
					for _, name := range []string{"get", "get at one", "scan", "put", "causal put", "update"} {
						err := calls[name]()
						require.ErrorIs(c.T, err, kvstore.ErrClockSkew, "%s at node %d", name, i)
						require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err), "%s at node %d: %v", name, i, err)
						require.True(c.T, kvstore.Retryable(err))
					}
				}
				c.Skew(2, 0)
				c.Restart(1)
				c.Ready()
				time.Sleep(sim.ClockJumpDetectionTime)
				sim.RequireTestValue(c, 2, "k", 0)
				c.Check()
			})
		})
	}
}

// TestSimHandOverOwner: the only owner of a key has a clock that is ahead. Members that
// own nothing of it coordinate its plain writes and its reads, and have it store them.
func TestSimHandOverOwner(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.N = 1 }}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Skew(2, 10*time.Second)
		time.Sleep(sim.ClockJumpDetectionTime)
		key := sim.KeyOwnedBy(c.Node(2).DB(), "n2")
		sim.PutTestValue(c, 2, key, 1)
		sim.RequireTestValue(c, 2, key, 1)
		sim.RequireTestValue(c, 0, key, 1)
		c.Skew(2, 0)
		time.Sleep(sim.ClockJumpDetectionTime)
		c.Check()
	})
}
