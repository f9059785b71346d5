//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

var westCentre = []int{3, 4, 5}

// inTwoCentres runs three nodes in each of two data centres, at LocalQuorum. The spares belong to the second.
func inTwoCentres(t *testing.T, spares int, set func(*kvstore.Options), test func(c *kvtest.Cluster)) {
	site := func(node int) int { return min(node/3, 1) }
	sim.RunAcrossSites(t, kvtest.Options{Nodes: max(6-spares, 3), Spares: spares, Configure: func(i int, o *kvstore.Options) {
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
	effort.SkipInQuickRun(t)
	inTwoCentres(t, 0, func(o *kvstore.Options) { o.HintBytes = 1 }, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 5, 10, kvstore.All)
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
		forEach(c.Crash, 0, 1, 2)
		forEach(c.Restart, 0, 1, 2)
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
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
		for i := range c.Nodes() {
			require.Len(c.T, sim.LocalRecords(c, i), 3)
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
		time.Sleep(time.Minute) // A recovery is offered only for a lasting outage.
		s, err := db.Status(ctx)
		require.NoError(c.T, err)
		require.False(c.T, s.Ready)
		require.Regexp(c.T, `^all of data centre "centre1" is silent, so check the link first.*n3 n4 n5`, s.Advice)
		require.Regexp(c.T, `"centre0": n0, n1, n2; round trip .*\n.*"centre1": n3, n4, n5\n`, s.String())
		c.Heal()
		require.NoError(c.T, readyWithin(db, 30*time.Second))
	})
}

// TestSimLocalSessions is the recipe of docs/deploying.md: a logout in one centre wins against later renewals in the other.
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

func forEach(do func(node int), nodes ...int) {
	for _, i := range nodes {
		do(i)
	}
}

// TestSimCutDuringStart: a centre becomes ready at whichever point of its start the link goes down.
func TestSimCutDuringStart(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, after := range []time.Duration{100, 200, 900} {
		inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
			sim.PutIncompressible(c, 5, 10, kvstore.All)
			forEach(c.Crash, 0, 1, 2, 3, 4, 5)
			forEach(c.Restart, 0, 1, 2, 3, 4, 5)
			time.Sleep(after * time.Millisecond)
			c.Partition(westCentre)
			for _, n := range c.Nodes() {
				require.NoError(c.T, readyWithin(n.DB(), 20*time.Second))
			}
		})
	}
}

// TestSimRecoveryWhileConfined: a far member that runs is not taken for dead, so its writes are kept.
func TestSimRecoveryWhileConfined(t *testing.T) {
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 5, 10, kvstore.All)
		c.Partition(westCentre)
		_, err := c.Node(3).DB().Put(ctx, "west", nil)
		require.NoError(c.T, err)
		forEach(c.Crash, 0, 1, 2, 3, 4, 5)
		c.Heal()
		forEach(c.Restart, 0, 1, 3)
		time.Sleep(time.Minute)
		db := c.Node(0).DB()
		_, err = db.ForceRecoverWithDataLoss(ctx, "n2", "n3", "n4", "n5")
		require.Error(c.T, err)
		_, err = db.ForceRecoverWithDataLoss(ctx, "n2", "n4", "n5")
		require.NoError(c.T, err)
		time.Sleep(30 * time.Second)
		_, err = db.Get(ctx, "west", kvstore.All)
		require.NoError(c.T, err)
	})
}

// TestSimWrongClocksInOneCentre: two clocks of six do not move the time of a centre that is alone, be they wrong from
// its start or later.
func TestSimWrongClocksInOneCentre(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, after := range []time.Duration{0, 20 * time.Second} {
		inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
			sim.PutIncompressible(c, 5, 10, kvstore.All)
			c.Partition(westCentre)
			forEach(c.Crash, westCentre...)
			forEach(c.Restart, westCentre...)
			time.Sleep(after)
			forEach(func(i int) { c.Skew(i, time.Hour) }, 3, 4)
			time.Sleep(20 * time.Second)
			_, _ = c.Node(3).DB().Put(ctx, "key", nil) // it may be refused
			forEach(func(i int) { c.Skew(i, 0) }, 3, 4)
			c.Heal()
			time.Sleep(30 * time.Second)
			for _, n := range c.Nodes() {
				require.NoError(c.T, n.DB().Delete(ctx, "key", kvstore.All))
			}
		})
	}
}
