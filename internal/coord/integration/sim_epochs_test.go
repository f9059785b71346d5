//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// TestSimClosingAwaitsNoEpoch: an owner hands over between the two phases of a ballot, whose distant proposer has said
// goodbye. Nobody tells that node the new epoch, so its call must not wait for it.
func TestSimClosingAwaitsNoEpoch(t *testing.T) {
	const way, distant = 200 * time.Millisecond, 4
	o := &kvtest.Options{Nodes: 3, Spares: 2, Configure: func(_ int, o *kvstore.Options) { o.Owners = 3 }}
	o.Distance = func(from, to int) time.Duration {
		if from == distant || to == distant {
			return way
		}
		return 0
	}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 1), "data", "for a move", kvstore.All)
		for _, standby := range []int{3, distant} {
			c.Restart(standby)
			c.Settle()
		}
		closing, owner := db(c, distant), db(c, 0)
		time.AfterFunc(time.Millisecond, func() { assert.NoError(t, closing.Close()) })
		time.AfterFunc(way+way/4, func() { assert.NoError(t, owner.Shutdown(ctx)) })
		began := c.Now()
		_, err := closing.Put(ctx, "key", []byte("value"), kvstore.Strong)
		require.ErrorContains(t, err, kvstore.ErrClosed.Error())
		require.Less(t, c.Now()-began, 10*way)
		c.Stop(distant)
		c.Stop(0)
	})
}

// TestSimEpochEndsLeases: a ballot holds a key when its owners change. They will refuse its record, so the next ballot
// must not wait for that.
func TestSimEpochEndsLeases(t *testing.T) {
	o := &kvtest.Options{Nodes: 3, Spares: 1, Configure: func(_ int, o *kvstore.Options) { o.Owners = 3 }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 1), "data", "for a move", kvstore.All)
		c.Restart(3)
		c.Settle()
		s, token := probe.Store(db(c, 1)), ring.Token("key")
		held := func() bool { return s.Ballots.LeaseEndSignal(token, []byte("key"), time.Now) != nil }
		s.Ballots.Prepare(time.Now(), &paxos.Prepare{Key: "key", Token: token, Ballot: s.Clock.CurrentNonzeroTimestamp(), Lease: time.Hour,
			Decided: func(replica.Status, uint64) {}})
		require.True(t, held())
		require.NoError(t, db(c, 0).Shutdown(ctx))
		c.Stop(0)
		require.False(t, held())
		require.Equal(t, 1, s.Ballots.PromiseAndWaiterCount(), "the promise stays")
	})
}
