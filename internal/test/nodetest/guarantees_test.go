//go:build system || invariants

package nodetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// This file tests sentences of docs/guarantees.md that the randomized simulations do not check.
// docs/internals/guarantee-tests.md lists the tests of all sentences.

// fewPartitions makes the background work of a simulated node cheap.
func fewPartitions(_ int, o *kvstore.Options) { o.Partitions = 16 }

// twoCentres puts nodes 0 to 2 into one data centre, and nodes 3 to 5 into another.
func twoCentres(i int, o *kvstore.Options) {
	fewPartitions(i, o)
	o.DataCenter = fmt.Sprint("dc", i/3)
}

// isolate cuts the given nodes off from the rest, and waits until the failure detectors have noticed.
func isolate(c *kvtest.Cluster, nodes ...int) {
	c.Partition(nodes)
	time.Sleep(30 * time.Second)
}

func putText(c *kvtest.Cluster, node int, key, value string, opts ...kvstore.PutOption) {
	c.T.Helper()
	_, err := c.Node(node).DB().Put(ctx, key, []byte(value), opts...)
	require.NoError(c.T, err)
}

// readItem reads a key that may be absent.
func readItem(c *kvtest.Cluster, node int, key string, level kvstore.Consistency) kvstore.Item {
	c.T.Helper()
	it, err := c.Node(node).DB().Get(ctx, key, level)
	if !errors.Is(err, kvstore.ErrNotFound) {
		require.NoError(c.T, err)
	}
	return it
}

// By default a key has three owners, or all nodes if there are fewer. Any node takes a write, and sends it to all
// owners even if its level waits for only one.
func TestSimWriteReachesAllOwners(t *testing.T) {
	for _, nodes := range []int{2, 4} {
		o := &kvtest.Options{Nodes: nodes, Configure: func(_ int, o *kvstore.Options) { o.Partitions = 0 }}
		sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
			require.Equal(t, 4096, probe.Store(c.Node(0).DB()).Place().Ring.Partitions())
			for node := range nodes {
				value := fmt.Sprint("through node ", node)
				putText(c, node, "key", value, kvstore.One)
				time.Sleep(20 * time.Millisecond) // too short for hinted handoff or anti-entropy
				require.Equal(t, min(nodes, 3), sim.CountNodesWithValue(c, "key", []byte(value)))
			}
		})
	}
}

// A write reaches a bare majority. Then all nodes lose power, and all but one of that majority lose their disks.
func TestSimWriteSurvivesOnOneDisk(t *testing.T) {
	for n, majority := range map[int][]int{3: {1, 2}, 5: {2, 3, 4}} {
		t.Run(fmt.Sprint("N=", n), func(t *testing.T) {
			o := &kvtest.Options{Nodes: n, Configure: func(i int, o *kvstore.Options) {
				fewPartitions(i, o)
				o.N = n
			}}
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
				putText(c, 0, "key", "old", kvstore.All)
				c.Partition(majority)
				putText(c, n-1, "key", "new") // Its hints are lost with its disk.
				for node := range n {
					c.Crash(node)
				}
				for _, node := range majority[1:] {
					c.LoseDisk(node)
				}
				c.Heal()
				for node := range n {
					c.Restart(node)
				}
				c.Settle()
				for node := range n {
					require.Equal(t, "new", string(readItem(c, node, "key", kvstore.Quorum).Value))
				}
				sim.WaitUntil(c, 5*time.Minute, "all owners have the write", func() bool {
					return sim.CountIncompletePartitions(c) == 0 && sim.CountNodesWithValue(c, "key", []byte("new")) == n
				})
			})
		})
	}
}

// Once a Get has found a key expired, a node whose clock is behind does not find the key either.
func TestSimExpiredKeyStaysExpired(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Configure: fewPartitions}, func(t *testing.T, c *kvtest.Cluster) {
		c.Skew(0, 150*time.Millisecond)
		c.Skew(2, -150*time.Millisecond)
		putText(c, 1, "key", "value", kvstore.TTL(time.Second))
		for readItem(c, 0, "key", kvstore.Quorum).Found() {
			require.Less(t, c.Now(), time.Minute, "the key does not expire")
			time.Sleep(10 * time.Millisecond)
		}
		require.False(t, readItem(c, 2, "key", kvstore.Quorum).Found())
		require.False(t, readItem(c, 1, "key", kvstore.Quorum).Found())
	})
}

// The error of a write with an unknown outcome lists the owners that confirmed it.
func TestSimUnknownOutcomeListsConfirmations(t *testing.T) {
	writes := map[string]func(context.Context, *kvstore.DB) error{
		"Put": func(ctx context.Context, db *kvstore.DB) error {
			_, err := db.Put(ctx, "key", nil, kvstore.All)
			return err
		},
		"Delete": func(ctx context.Context, db *kvstore.DB) error {
			return db.Delete(ctx, "key", kvstore.All)
		},
		"causal Put": func(ctx context.Context, db *kvstore.DB) error {
			_, err := db.Put(ctx, "key", nil, kvstore.All, kvstore.Replaces(kvstore.Version{}))
			return err
		},
		"Update": func(ctx context.Context, db *kvstore.DB) error {
			_, err := db.Update(ctx, "key", sim.IncrementDecimal, kvstore.All)
			return err
		},
	}
	for name, write := range writes {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Configure: fewPartitions}, func(t *testing.T, c *kvtest.Cluster) {
				putText(c, 0, "first", "", kvstore.All)
				c.SlowDisk(2, 2*time.Second)
				short, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				err := write(short, c.Node(0).DB())
				require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err), "%v", err)

				var quorum *kvstore.QuorumError
				require.ErrorAs(t, err, &quorum)
				var confirmed []string
				for _, r := range quorum.Replicas {
					if r.Err == nil {
						confirmed = append(confirmed, r.Node)
					}
				}
				require.ElementsMatch(t, []string{"n0", "n1"}, confirmed, "%v", err)
			})
		})
	}
}

// Each level works if and only if the calling node reaches the owners that the table of levels names.
func TestSimLevelsNeedTheirOwners(t *testing.T) {
	for _, reach := range []struct{ local, remote int }{{3, 3}, {3, 2}, {2, 2}, {3, 1}, {1, 3}, {3, 0}, {2, 0}, {1, 0}} {
		total := reach.local + reach.remote
		levels := []struct {
			level kvstore.Consistency
			works bool
		}{
			{kvstore.One, true},
			{kvstore.Quorum, total >= 4},
			{kvstore.All, total == 6},
			{kvstore.AtLeast(3), total >= 3},
			{kvstore.AtLeast(5), total >= 5},
			{kvstore.LocalOne, true},
			{kvstore.LocalQuorum, reach.local >= 2},
			{kvstore.EachQuorum, reach.local >= 2 && reach.remote >= 2},
			{kvstore.Strong, total >= 4},
		}
		t.Run(fmt.Sprintf("%d local, %d remote", reach.local, reach.remote), func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: 6, Configure: twoCentres}, func(t *testing.T, c *kvtest.Cluster) {
				sim.AwaitStableMembership(c)
				putText(c, 0, "read", "value", kvstore.All)
				isolate(c, slices.Concat([]int{0, 1, 2}[:reach.local], []int{3, 4, 5}[:reach.remote])...)
				db := c.Node(0).DB()
				for _, l := range levels {
					var want error
					if !l.works {
						want = kvstore.ErrUnavailable
					}
					_, err := db.Get(ctx, "read", l.level)
					require.ErrorIs(t, err, want, "Get at %v", l.level)
					_, err = db.Put(ctx, l.level.String(), nil, l.level)
					require.ErrorIs(t, err, want, "Put at %v", l.level)
				}
			})
		})
	}
}

// A write reaches only the owners that its level needs, and its coordinator fails. A read at the other level, through
// an owner in the other data centre that has missed the write, still finds it.
func TestSimEachQuorumIntersectsLocalQuorum(t *testing.T) {
	for _, tt := range []struct {
		write, read kvstore.Consistency
		reached     []int
	}{
		{kvstore.EachQuorum, kvstore.LocalQuorum, []int{0, 1, 3, 4}},
		{kvstore.LocalQuorum, kvstore.EachQuorum, []int{0, 1}},
	} {
		sim.RunWhenReady(t, &kvtest.Options{Nodes: 6, Configure: twoCentres}, func(t *testing.T, c *kvtest.Cluster) {
			sim.AwaitStableMembership(c)
			putText(c, 0, "key", "old", kvstore.All)
			c.Partition(tt.reached)
			putText(c, 0, "key", "new", tt.write)
			c.Crash(0)
			time.Sleep(10 * time.Millisecond) // until the messages to the other owners are lost
			c.Heal()
			require.Equal(t, "old", string(readItem(c, 5, "key", kvstore.One).Value))
			require.Equal(t, "new", string(readItem(c, 5, "key", tt.read).Value), "written at %v", tt.write)
		})
	}
}

// A read in a session needs only one owner if that one is up to date. A scan ignores the session.
func TestSimSessionReadsAtOneOwner(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Configure: fewPartitions}, func(t *testing.T, c *kvtest.Cluster) {
		current := c.Node(0).DB()
		behind := c.Node(2).DB()
		putText(c, 0, "key", "old", kvstore.All)
		isolate(c, 2)
		session := kvstore.WithSession(ctx)
		_, err := current.Put(session, "key", []byte("new"))
		require.NoError(t, err)

		start := c.Now()
		it, err := current.Get(session, "key", kvstore.One)
		require.NoError(t, err)
		require.Equal(t, "new", string(it.Value))
		require.Equal(t, start, c.Now(), "the read has waited for another node")

		_, err = behind.Get(session, "key", kvstore.One)
		require.ErrorIs(t, err, kvstore.ErrUnavailable)
		var scanned []string
		for it, err := range behind.Scan(session, kvstore.One) {
			require.NoError(t, err)
			scanned = append(scanned, string(it.Value))
		}
		require.Equal(t, []string{"old"}, scanned)
	})
}
