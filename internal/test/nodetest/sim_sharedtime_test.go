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
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// corrected are clocks that were wrong by that much before they are put right.
var corrected = []time.Duration{time.Hour, -time.Hour, 10 * 365 * 24 * time.Hour}

// begin starts all nodes with clocks that are wrong by as much.
func begin(c *kvtest.Cluster, wrong time.Duration) {
	for i := range c.Nodes() {
		c.Skew(i, wrong)
	}
	for i := range c.Nodes() {
		c.Restart(i)
	}
	sim.AwaitMembers(c, len(c.Nodes()))
	c.Settle()
	time.Sleep(sim.ClockJumpDetectionTime)
}

// everyCall makes each kind of call at one node, and expects what it should give.
func everyCall(c *kvtest.Cluster, node, id int) {
	c.T.Helper()
	n, key := c.Node(node), fmt.Sprint("key", id)
	fail := func(err error) { c.T.Helper(); require.NoError(c.T, err, "node %d, turn %d", node, id) }
	v := sim.PutTestValue(c, node, key, id)
	sim.RequireTestValue(c, node, key, id)
	sim.RequireTestValue(c, node, key, id, kvstore.All)
	sim.RequireTestValue(c, node, key, id, kvstore.One)
	_, err := n.Put(ctx, key, check.NewTestValue(key, id+1, 80), kvstore.Replaces(v))
	fail(err)
	_, err = n.Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
		require.Equal(c.T, string(check.NewTestValue(key, id+1, 80)), string(it.Value))
		return check.NewTestValue(key, id+2, 80), nil
	})
	fail(err)
	count := n.DB().Counter("count" + key)
	fail(count.Add(ctx, 1))
	fail(count.Add(ctx, 1))
	sum, err := count.Value(ctx)
	fail(err)
	require.EqualValues(c.T, 2, sum)
	session := kvtest.WithSession(ctx)
	_, err = n.Put(session, key, check.NewTestValue(key, id+3, 80), kvstore.One)
	fail(err)
	it, err := c.Node((node+1)%len(c.Nodes())).Get(session, key, kvstore.One)
	fail(err)
	require.Equal(c.T, string(check.NewTestValue(key, id+3, 80)), string(it.Value))
	var b kvstore.Batch
	b.Put("a"+key, check.NewTestValue("a"+key, id, 80))
	b.Put("b"+key, check.NewTestValue("b"+key, id, 80))
	fail(n.Apply(ctx, &b))
	items, err := n.GetMany(ctx, []string{"a" + key, "b" + key})
	fail(err)
	require.Len(c.T, items, 2)
	found := 0
	for it, err := range n.Scan(ctx, kvstore.Prefix("a"+key)) {
		fail(err)
		require.Equal(c.T, "a"+key, it.Key)
		found++
	}
	require.Equal(c.T, 1, found)
	fail(n.Delete(ctx, "a"+key))
	_, err = n.Get(ctx, "a"+key)
	require.ErrorIs(c.T, err, kvstore.ErrNotFound)
}

// expires puts a value at one node that lives for 30 s, and reads it at another.
func expires(c *kvtest.Cluster, node int) {
	c.T.Helper()
	writer, reader := c.Node(node).DB(), c.Node((node+1)%len(c.Nodes())).DB() // Check knows nothing of deadlines
	_, err := writer.Put(ctx, "expires", nil, kvstore.TTL(30*time.Second))
	require.NoError(c.T, err)
	time.Sleep(28 * time.Second)
	_, err = reader.Get(ctx, "expires")
	require.NoError(c.T, err)
	time.Sleep(4 * time.Second)
	_, err = reader.Get(ctx, "expires")
	require.ErrorIs(c.T, err, kvstore.ErrNotFound)
}

// TestSimClocksPutRight: the clocks of all nodes were wrong and are put right, at once or
// one after the other. No call fails, neither then nor after restarts; values expire when
// they should, and deletes are forgotten.
func TestSimClocksPutRight(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, nodes := range []int{1, 2, 3, 5} {
		for _, wrong := range corrected {
			for _, pause := range []time.Duration{0, time.Second, sim.ClockJumpDetectionTime} {
				if nodes == 1 && pause > 0 {
					continue
				}
				t.Run(fmt.Sprint(nodes, " nodes, ", wrong, ", ", pause), func(t *testing.T) {
					sim.Run(t, 1, &kvtest.Options{Nodes: nodes, Stopped: true}, func(c *kvtest.Cluster) {
						begin(c, wrong)
						id := 0
						calls := func() {
							c.T.Helper()
							for i := range nodes {
								everyCall(c, i, id)
								id += 10
							}
						}
						calls()
						for i := range nodes {
							c.Skew(i, 0)
							if nodes > 2 && pause > 0 {
								time.Sleep(pause)
								calls()
							}
						}
						for range 5 {
							calls()
							time.Sleep(700 * time.Millisecond)
						}
						expires(c, 0)
						for _, end := range []func(int){c.Stop, c.Crash} {
							for i := range nodes { // one after the other
								end(i)
								c.Restart(i)
								c.Settle()
								calls()
							}
							for i := range nodes { // and all at once
								end(i)
							}
							for i := range nodes {
								c.Restart(i)
							}
							c.Settle()
							calls()
						}
						expires(c, nodes-1)
						c.Check()
					})
				})
			}
		}
	}
}

// TestSimJoinAhead: a node whose clock was fast, and then put right, gains members. Its
// stamps are theirs, so all of them go on, also over restarts.
func TestSimJoinAhead(t *testing.T) {
	for _, wrong := range corrected {
		for _, restarted := range []bool{false, true} {
			t.Run(fmt.Sprint(wrong, ", restarted ", restarted), func(t *testing.T) {
				sim.Run(t, 1, &kvtest.Options{Stopped: true}, func(c *kvtest.Cluster) {
					c.Skew(0, wrong)
					c.Restart(0)
					c.Ready()
					time.Sleep(time.Minute) // for whatever a node does by itself
					probe.IssueTimestamp(c.Node(0).DB())
					if restarted {
						c.Stop(0)
					}
					c.Skew(0, 0)
					for i := range 3 {
						if i > 0 || restarted {
							c.Restart(i)
						}
					}
					sim.AwaitMembers(c, 3)
					c.Settle()
					for turn := range 4 {
						for i := range 3 {
							everyCall(c, i, 100*turn+10*i)
						}
						if turn < 3 {
							c.Crash(turn)
							c.Restart(turn)
							c.Settle()
						}
					}
					c.Check()
				})
			})
		}
	}
}

// TestSimTombstonesGoAhead: deletes are forgotten though their stamps are ahead of all clocks.
func TestSimTombstonesGoAhead(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: nodes, Stopped: true}, func(c *kvtest.Cluster) {
				begin(c, time.Hour)
				for id := range 20 {
					sim.PutTestValue(c, 0, fmt.Sprint("key", id), id)
				}
				for i := range nodes {
					c.Skew(i, 0)
				}
				for id := range 20 {
					require.NoError(c.T, c.Node(id%nodes).Delete(ctx, fmt.Sprint("key", id)))
				}
				require.NotZero(c.T, sim.CompactAndCountTombstones(c))
				time.Sleep(2 * sim.TwoRounds)
				require.Zero(c.T, sim.CompactAndCountTombstones(c))
				c.Check()
			})
		})
	}
}
