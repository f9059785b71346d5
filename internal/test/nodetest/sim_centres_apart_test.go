package nodetest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

var westCentre = []int{3, 4, 5}

// inTwoCentres runs three nodes in each of two data centres, at LocalQuorum. The spares belong to the second.
func inTwoCentres(t *testing.T, spares int, set func(*kvstore.Options), test func(c *kvtest.Cluster)) {
	site := func(node int) int { return min(node/3, 1) }
	runFar(t, kvtest.Options{Nodes: max(6-spares, 3), Spares: spares, Configure: func(i int, o *kvstore.Options) {
		o.DataCenter, o.Read, o.Write = fmt.Sprint("centre", site(i)), kvstore.LocalQuorum, kvstore.LocalQuorum
		if set != nil {
			set(o)
		}
	}}, site, test)
}

func readyWithin(db *kvstore.DB, d time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	return db.Ready(ctx)
}

func requireHealthy(c *kvtest.Cluster, nodes ...int) {
	c.T.Helper()
	for _, i := range nodes {
		require.NoError(c.T, c.Node(i).DB().Health(ctx), "node %d at %v", i, c.Now())
	}
}

// TestSimCentreStandsAlone: with the link down, the nodes of a centre restart in turn and all at once, and serve the local
// levels but no condition. When it is back all stay healthy, and the deletes of both sides hold.
func TestSimCentreStandsAlone(t *testing.T) {
	inTwoCentres(t, 0, func(o *kvstore.Options) { o.HintBytes = 1 }, func(c *kvtest.Cluster) {
		putNoise(c, 5, 10, kvstore.All)
		c.Partition(westCentre)
		require.NoError(c.T, c.Node(3).DB().Delete(ctx, "k3"))
		for i := range 3 {
			c.Stop(i)
			require.NoError(c.T, c.Node((i+1)%3).DB().Delete(ctx, fmt.Sprint("k", i)))
			c.Restart(i)
			require.NoError(c.T, readyWithin(c.Node(i).DB(), 20*time.Second))
			time.Sleep(20 * time.Second)
			requireHealthy(c, i)
		}
		for _, step := range []func(int){c.Crash, c.Restart} {
			for i := range 3 {
				step(i)
			}
		}
		db := c.Node(0).DB()
		require.NoError(c.T, readyWithin(db, 20*time.Second))
		_, err := db.Get(ctx, "k4")
		require.NoError(c.T, err)
		_, err = db.Put(ctx, "new", nil, kvstore.TTL(time.Hour))
		require.NoError(c.T, err)
		_, err = db.Put(ctx, "name", nil, kvstore.IfAbsent)
		require.ErrorIs(c.T, err, kvstore.ErrUnavailable)

		time.Sleep(20 * time.Second)
		c.Heal()
		for range 60 {
			requireHealthy(c, 0, 1, 2, 3, 4, 5)
			time.Sleep(time.Second / 2)
		}
		_, err = db.Put(ctx, "name", nil, kvstore.IfAbsent)
		require.NoError(c.T, err)
		time.Sleep(twoRounds)
		require.Zero(c.T, tombstones(c))
		for i := range c.Nodes() {
			require.Len(c.T, holds(c, i), 3)
		}
	})
}

// TestSimConfinedIsNotReadyForQuorum: a node whose default levels need the other centre serves calls that name a local
// level, and is neither ready nor healthy. Without most of its own centre it serves none.
func TestSimConfinedIsNotReadyForQuorum(t *testing.T) {
	inTwoCentres(t, 0, func(o *kvstore.Options) { o.Read, o.Write = kvstore.Quorum, kvstore.Quorum }, func(c *kvtest.Cluster) {
		c.Partition([]int{0}, westCentre)
		c.Stop(0)
		c.Restart(0)
		db := c.Node(0).DB()
		for _, refusal := range []error{kvstore.ErrNotReady, nil} {
			require.ErrorIs(c.T, readyWithin(db, 30*time.Second), kvstore.ErrNotReady)
			require.ErrorIs(c.T, db.Health(ctx), kvstore.ErrNotReady)
			_, err := db.Put(ctx, "key", nil, kvstore.LocalQuorum)
			require.ErrorIs(c.T, err, refusal)
			c.Partition(westCentre)
		}
		c.Heal()
		require.NoError(c.T, readyWithin(db, 30*time.Second))
	})
}

// TestSimLocalSessions is the recipe of docs/zones.md: a logout in one centre wins against later renewals in the other.
func TestSimLocalSessions(t *testing.T) {
	use := func(db kvstore.KV) error {
		for _, key := range []string{"session/1", "active/1"} {
			if _, err := db.Get(ctx, key); err != nil {
				return err
			}
		}
		_, err := db.Put(ctx, "active/1", nil, kvstore.TTL(30*time.Second))
		return err
	}
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		var b kvstore.Batch
		b.Put("session/1", []byte("user"), kvstore.TTL(time.Hour))
		b.Put("active/1", nil, kvstore.TTL(30*time.Second))
		require.NoError(c.T, c.Node(0).DB().Apply(ctx, &b, kvstore.All))
		c.Partition(westCentre)
		require.NoError(c.T, c.Node(3).DB().Delete(ctx, "session/1"))
		for range 5 {
			time.Sleep(10 * time.Second)
			require.NoError(c.T, use(c.Node(0).DB()))
		}
		c.Heal()
		time.Sleep(20 * time.Second)
		require.ErrorIs(c.T, use(c.Node(0).DB()), kvstore.ErrNotFound)
	})
}

// crossed is what the links between the two centres have carried.
func crossed(c *kvtest.Cluster) (bytes float64) {
	s, err := c.Node(0).DB().Status(ctx)
	require.NoError(c.T, err)
	for _, l := range s.Links {
		if (l.From < "n3") != (l.To < "n3") {
			bytes += float64(l.SentBytes + l.ReceivedBytes)
		}
	}
	return bytes
}

// TestSimOneCopyCrosses: of a new centre's data, of batches and of puts, although that centre has more nodes than
// replicas. Its nodes are ready only when their local reads work.
func TestSimOneCopyCrosses(t *testing.T) {
	const keys, size = 100, 40_000
	inTwoCentres(t, 4, func(o *kvstore.Options) { o.MoveBytesPerSecond = 400_000 }, func(c *kvtest.Cluster) {
		putNoise(c, keys, size, kvstore.All)
		time.Sleep(twoRounds)
		for i := 3; i < 7; i++ {
			c.Restart(i)
		}
		require.NoError(c.T, readyWithin(c.Node(3).DB(), time.Minute))
		_, err := c.Node(3).DB().Get(ctx, "k1")
		require.NoError(c.T, err)
		time.Sleep(20 * time.Second)
		moved := crossed(c)
		require.InDelta(c.T, 1.2, moved/(keys*size), 0.2)
		require.Equal(c.T, 3*keys, len(holds(c, 3))+len(holds(c, 4))+len(holds(c, 5))+len(holds(c, 6)))

		putNoise(c, keys, size, kvstore.All)
		fill(c.T, c.Node(1).DB(), "single", keys, size, kvstore.All)
		require.InDelta(c.T, 1.1, (crossed(c)-moved)/(2*keys*size), 0.1)
	})
}

// TestSimRelayFails: a write reaches the other owners of a centre whichever of them hangs, and counts only at
// those that have it.
func TestSimRelayFails(t *testing.T) {
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		for _, frozen := range westCentre {
			c.Freeze(frozen, 3*time.Second)
			for i, level := range []kvstore.Consistency{kvstore.AtLeast(5), kvstore.All} {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("key", frozen), nil, level)
				cancel()
				require.ErrorIs(c.T, err, []error{nil, kvstore.ErrTimeout}[i])
			}
			time.Sleep(15 * time.Second)
		}
	})
}

// TestSimHintsCrossOnce: after a cut each hint crosses the link once. An owner that is down then keeps its hints.
func TestSimHintsCrossOnce(t *testing.T) {
	const keys, size = 100, 40_000
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		c.Partition(westCentre)
		time.Sleep(30 * time.Second)
		putNoise(c, keys, size, kvstore.LocalQuorum)
		c.Heal()
		time.Sleep(twoRounds)
		require.InDelta(c.T, 1.1, crossed(c)/(keys*size), 0.1)
		for _, i := range westCentre {
			require.Len(c.T, holds(c, i), keys)
		}

		c.Partition(westCentre)
		c.Stop(4)
		fill(c.T, c.Node(0).DB(), "later", keys, 10)
		time.Sleep(30 * time.Second)
		c.Heal()
		time.Sleep(30 * time.Second)
		s, err := c.Node(0).DB().Status(ctx)
		require.NoError(c.T, err)
		require.Equal(c.T, []int{0, keys, 0}, []int{s.Members[3].Kept.Hints, s.Members[4].Kept.Hints, s.Members[5].Kept.Hints})
	})
}
