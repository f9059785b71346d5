package owner_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// An outsider is a cluster whose node 0 has no copy of a key. Its reads ask first for the record, and second for a checksum.
type outsider struct {
	*kvtest.Cluster
	key                  string
	first, second, third *kvstore.DB
	secondIndex          int
	// tableRead is how long all nodes take to read a table, and toSecond delays node 0's messages to the second owner.
	tableRead, toSecond atomic.Int64
}

func runOutsider(t *testing.T, scenario func(c *outsider)) {
	c := new(outsider)
	options := &kvtest.Options{Nodes: 4, Spares: 1, MinDelay: 100 * time.Microsecond, MaxDelay: 200 * time.Microsecond,
		Configure: func(i int, o *kvstore.Options) {
			o.Proxy = i == 4
			sim.DelayTableReads(o, &c.tableRead)
		},
		Link: func(from, to int) kvtest.Link {
			if delay := c.toSecond.Load(); delay > 0 && from == 0 && to == c.secondIndex {
				return kvtest.Link{Delay: time.Duration(delay)}
			}
			return kvtest.Link{}
		}}
	sim.Run(t, 1, options, func(started *kvtest.Cluster) {
		c.Cluster = started
		c.Settle()
		db := c.Node(0).DB()
		c.key = sim.KeyOwnedBy(db, "n1", "n2", "n3")
		_, err := db.Put(ctx, c.key, []byte(coldValue("old")), kvstore.All)
		require.NoError(c.T, err)
		sim.Flush(c.Cluster, 1, 2, 3)
		time.Sleep(sim.TwoRounds)

		v := probe.Cluster(db).View()
		var owners []*kvtest.Node
		for _, target := range v.Targets(nil, v.Partition([]byte(c.key))) {
			for _, n := range c.Nodes() {
				if n.ID() == target.ID {
					owners = append(owners, n)
				}
			}
		}
		c.first, c.second, c.third = owners[0].DB(), owners[1].DB(), owners[2].DB()
		c.secondIndex = owners[1].Index
		scenario(c)
	})
}

func (c *outsider) get(opts ...kvstore.GetOption) string {
	it, err := c.Node(0).DB().Get(ctx, c.key, opts...)
	require.NoError(c.T, err)
	return string(it.Value[:len("old")])
}

func (c *outsider) now() uint64 { return probe.Store(c.first).Clock.TimestampAtNowPlus(0) }

func (c *outsider) storeNew(stamp uint64, owners ...*kvstore.DB) {
	for _, db := range owners {
		require.NoError(c.T, probe.StoreLocally(db, c.key, []byte("new"), stamp))
	}
}

// advanceHorizon does what the end of a round does at one owner.
func (c *outsider) advanceHorizon(db *kvstore.DB, stamp uint64) {
	c.advanceHorizonOf(probe.Store(db).Place().Ring.Partition(ring.Token(c.key)), db, stamp)
}

func (c *outsider) advanceHorizonOf(p int, db *kvstore.DB, stamp uint64) {
	s := probe.Store(db)
	partition := s.Place().Ring.NewSet()
	partition.Add(p)
	_, err := s.Horizons.AdvanceClosedTimestamp(partition, stamp)
	require.NoError(c.T, err)
	require.NoError(c.T, s.Horizons.AdvanceHorizon(partition, stamp, s.EpochAndLossCount(s.Place().Number), nil))
}

func TestSimOneOwnerReadsForAnOutsider(t *testing.T) {
	runOutsider(t, func(c *outsider) {
		require.Equal(c.T, "old", c.get())
		require.Equal(c.T, "old", c.get(kvstore.Strong))
		require.EqualValues(c.T, 2, c.first.Metrics().ServedReads)
		require.EqualValues(c.T, 2, c.second.Metrics().ServedChecksums)
		require.Zero(c.T, c.second.Metrics().ServedReads+c.third.Metrics().ServedReads)

		require.Equal(c.T, "old", c.get(kvstore.All))
		require.EqualValues(c.T, 2, c.second.Metrics().ServedReads+c.third.Metrics().ServedReads)
	})
}

func TestSimOutsiderFindsAWriteThatOneOwnerMissed(t *testing.T) {
	for _, firstHasIt := range []bool{false, true} {
		runOutsider(t, func(c *outsider) {
			if firstHasIt {
				c.storeNew(c.now(), c.first)
			} else {
				c.storeNew(c.now(), c.second, c.third)
			}
			time.Sleep(untilQuiet)
			require.Equal(c.T, "new", c.get())
			require.EqualValues(c.T, 1, c.second.Metrics().ServedChecksums)
			require.GreaterOrEqual(c.T, sim.CountNodesWithValue(c.Cluster, c.key, []byte("new")), 2)
		})
	}
}

func TestSimOutsiderComparesNoUnknownChecksums(t *testing.T) {
	runOutsider(t, func(c *outsider) {
		c.storeNew(c.now(), c.second, c.third)
		for _, db := range []*kvstore.DB{c.first, c.second} {
			probe.InvalidateChecksums(db)
			// Another partition's checksum becomes known, as in a short round.
			s := probe.Store(db)
			own := s.Place().Ring.Partition(ring.Token(c.key))
			for p := range s.Place().Owned.All() {
				if p != own {
					c.advanceHorizonOf(p, db, s.Horizons.ForPartition(p).Recorded)
					break
				}
			}
		}
		time.Sleep(untilQuiet)
		require.Equal(c.T, "new", c.get())
	})
}

// The first owner answers before a round brings it a write. That round makes the second owner's checksum known, which
// omits the write, and so equals the one that the first owner has sent.
func TestSimOutsiderComparesNoChecksumThatBecameKnownMeanwhile(t *testing.T) {
	runOutsider(t, func(c *outsider) {
		horizon := c.now()
		c.advanceHorizon(c.first, horizon)
		c.storeNew(horizon+1, c.second, c.third)
		probe.InvalidateChecksums(c.second)

		c.toSecond.Store(int64(30 * time.Millisecond))
		got := make(chan string, 1)
		go func() { got <- c.get() }()
		time.Sleep(5 * time.Millisecond)
		c.storeNew(horizon+1, c.first)
		c.advanceHorizon(c.second, horizon)
		require.Equal(c.T, "new", <-got)
		require.EqualValues(c.T, 1, c.second.Metrics().ServedChecksums)
	})
}

// The first owner cannot tell whether its read has seen a write that arrived meanwhile, so the second must read too.
func TestSimWriteOvertakesTheFirstOwnersChecksum(t *testing.T) {
	runOutsider(t, func(c *outsider) {
		c.tableRead.Store(int64(10 * time.Millisecond))
		got := make(chan string, 1)
		go func() { got <- c.get() }()
		time.Sleep(2 * time.Millisecond)
		c.storeNew(c.now(), c.first)
		<-got
		require.EqualValues(c.T, 1, c.second.Metrics().ServedChecksums)
		require.EqualValues(c.T, 1, c.second.Metrics().ServedReads)
	})
}

// Only an owner that reads can report a ballot which may still change the key.
func TestSimOwnerWithAPromiseSendsNoChecksum(t *testing.T) {
	runOutsider(t, func(c *outsider) {
		prepare := &paxos.Prepare{Key: c.key, Token: ring.Token(c.key), Ballot: c.now(), Decided: func(replica.Status, uint64) {}}
		probe.Store(c.second).Ballots.Prepare(time.Now(), prepare)
		require.Equal(c.T, "old", c.get(kvstore.Strong))
		require.Zero(c.T, c.second.Metrics().ServedChecksums)
	})
}

func TestSimOwnerSendsNoChecksumForAnotherEpoch(t *testing.T) {
	runOutsider(t, func(c *outsider) {
		// A proxy joins in an epoch that changes no owners, so they still serve reads of the one before.
		c.Restart(4)
		time.Sleep(sim.TwoRounds)
		sender := probe.Cluster(c.Node(0).DB())
		v := sender.View()
		ask := func(epoch uint64) cluster.Answer {
			to := v.Targets(nil, v.Partition([]byte(c.key)))[0]
			q := replica.Request{To: to.UID, Epoch: epoch, Stamp: c.now(), Key: []byte(c.key)}
			return <-sender.Ask(to.Node, replica.OpReadWithChecksum, q.AppendRead(nil), nil, time.Now().Add(time.Second))
		}
		sum, _ := owner.CutChecksum(ask(v.Number).Body)
		require.True(c.T, sum.Present)

		answer := ask(v.Number - 1)
		sum, _ = owner.CutChecksum(answer.Body)
		require.False(c.T, sum.Present)
		require.NoError(c.T, answer.Err)
	})
}

func TestSimUnknownChecksumCostsOneSecondRoundTrip(t *testing.T) {
	runOutsider(t, func(c *outsider) {
		probe.InvalidateChecksums(c.first)
		for range 300 {
			require.Equal(c.T, "old", c.get())
		}
		require.EqualValues(c.T, 1, c.second.Metrics().ServedChecksums)

		time.Sleep(sim.TwoRounds)
		for range 300 {
			require.Equal(c.T, "old", c.get())
		}
		require.EqualValues(c.T, 1+200, c.second.Metrics().ServedChecksums, "the saving returns")
	})
}

func TestSimChecksumDefences(t *testing.T) {
	sim.SkipUnlessRulesCanBeDisabled(t)
	for _, staged := range []struct {
		rule defences.Rule
		test string
	}{
		{defences.EqualReadsMatch, "TestSimOutsiderFindsAWriteThatOneOwnerMissed"},
		{defences.EqualReadsKnown, "TestSimOutsiderComparesNoUnknownChecksums"},
		{defences.EqualReadsAge, "TestSimOutsiderComparesNoChecksumThatBecameKnownMeanwhile"},
		{defences.EqualReadsAfterRead, "TestSimWriteOvertakesTheFirstOwnersChecksum"},
		{defences.EqualReadsDoubts, "TestSimOwnerWithAPromiseSendsNoChecksum"},
		{defences.EqualReadsEpoch, "TestSimOwnerSendsNoChecksumForAnotherEpoch"},
	} {
		t.Run(string(staged.rule), func(t *testing.T) { launch.RequireTestFailsWithoutRule(t, staged.rule, staged.test) })
	}
}

// The owner that reads is the only one whose disk a read can wait for. It must still be found slow, even if the others only
// ever answer from their checksums.
func TestSimOutsiderAvoidsASlowOrHungDisk(t *testing.T) {
	const slowRead, hedgedBy = 20 * time.Millisecond, 130 * time.Millisecond
	for _, writes := range []float64{0, 300} {
		runTenants(t, fmt.Sprint("slow/", writes), 6, func(c *tenants) {
			read := getFrom(c.Node(0).DB())
			c.tableRead[1].Store(int64(slowRead))
			c.write(writes, 4*time.Second)
			c.timeReads(200, 4*time.Second, read)
			c.write(writes, 4*time.Second)
			require.Less(c.T, p99(c.timeReads(200, 4*time.Second, read)), slowRead/2)
		})
	}
	runTenants(t, "hung", 6, func(c *tenants) {
		c.FailDisk(1, kvtest.DiskHung)
		defer c.FailDisk(1, kvtest.DiskHealthy)
		latencies := c.timeReads(200, 2*time.Second, getFrom(c.Node(0).DB()))
		require.Less(c.T, latencies[len(latencies)-1], hedgedBy)
	})
	runTenants(t, "hard disks", 6, func(c *tenants) {
		requireWritesDoNotDelay(c, 8*time.Millisecond, 300, getFrom(c.Node(0).DB()))
	})
}
