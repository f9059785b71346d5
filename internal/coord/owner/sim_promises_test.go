package owner_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// TestSimEndedBallotIsNoRival: the promise of the last ballot has yet to be swept, but the next prepare goes only to a majority.
func TestSimEndedBallotIsNoRival(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		const calls = 20
		count := func() {
			require.NoError(t, c.Node(0).DB().Counter("k").Add(ctx, 1))
			time.Sleep(20 * time.Millisecond) // By then the slowest owner has the record too.
		}
		prepares := func() uint64 {
			return probe.Owner(c.Node(1).DB()).Counts.Reads.Load() + probe.Owner(c.Node(2).DB()).Counts.Reads.Load()
		}
		count()
		before := prepares()
		for range calls {
			count()
		}
		require.Less(t, prepares()-before, uint64(calls*3/2))
	})
}

// TestSimSweepSparesTheDisk has promises for more keys than memory holds.
func TestSimSweepSparesTheDisk(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const keys = 2000
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 2 << 20 }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		st := probe.Store(db)
		sim.PutIncompressible(c, keys, 1000, kvstore.All)
		require.NoError(t, probe.Flush(db))
		promiseAll := func(then func(*paxos.Prepare)) {
			ballot := paxos.BallotAbove(st.Clock.TimestampForMessage(), 0)
			for i := range keys {
				key := fmt.Sprint("k", i)
				p := &paxos.Prepare{Key: key, Token: ring.Token(key), Ballot: ballot, Decided: func(replica.Status, uint64) {}}
				st.Ballots.Prepare(time.Now(), p)
				then(p)
			}
		}
		readsOfSweeps := func(n int) uint64 {
			before := st.Engine().Metrics().TableReads
			for range n {
				st.Ballots.DiscardObsoletePromises()
			}
			return st.Engine().Metrics().TableReads - before
		}

		promiseAll(func(p *paxos.Prepare) { st.Ballots.WithdrawPrepare(time.Now(), p) })
		require.Zero(t, readsOfSweeps(1), "for promises that were released")
		require.Zero(t, st.Ballots.PromiseAndWaiterCount())

		promiseAll(func(*paxos.Prepare) {})
		require.Positive(t, readsOfSweeps(1), "for promises that may just have got their records")
		time.Sleep(2 * time.Second)
		require.Zero(t, readsOfSweeps(10), "for promises that have stayed open")
		require.Positive(t, readsOfSweeps(32), "now and then")
		require.Equal(t, keys, st.Ballots.PromiseAndWaiterCount())
	})
}
