package owner_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// TestSimReleaseBeforePrepare: a prepare that comes after its release does not hold the key.
func TestSimReleaseBeforePrepare(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		_, err := db.Put(ctx, "other", nil, kvstore.IfAbsent)
		require.NoError(t, err)

		st := probe.Store(db)
		late := paxos.Prepare{Key: "k", Token: ring.Token("k"), Ballot: paxos.BallotAbove(st.Clock.TimestampForMessage(), 0), ID: 7, Lease: paxos.MaxLease}
		probe.Owner(db).WithdrawPaxosPrepare(&late)
		answered := make(chan replica.Status, 1)
		probe.Owner(db).ServeLocalPrepare(st.Place().Number, late, time.Now().Add(time.Second), func(s replica.Status, _ store.LocalRecord, _ uint64) { answered <- s })
		require.Equal(t, replica.OK, <-answered)

		time.Sleep(time.Millisecond) // The next ballot is a higher one, and so would wait for the lease.
		began := time.Now()
		_, err = db.Put(ctx, "k", nil, kvstore.IfAbsent)
		require.NoError(t, err)
		require.Less(t, time.Since(began), paxos.MaxLease/10)
	})
}
