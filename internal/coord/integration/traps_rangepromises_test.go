//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
)

// This file has the traps in which a read meets an owner that has forgotten its promises.

// A failedWrite leaves a write of "key" at node 0 alone, and that node cut off.
type failedWrite func(t *testing.T, c *kvtest.Cluster)

// failUpdate has a node make an Update, and cuts all links while its function runs.
func failUpdate(t *testing.T, c *kvtest.Cluster, node int, change func(old []byte) []byte) {
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	_, err := db(c, node).Update(short, "key", func(it kvstore.Item) ([]byte, error) {
		c.Partition([]int{0}, []int{1}, []int{2})
		return change(it.Value), nil
	})
	require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))
}

func failedUpdate(t *testing.T, c *kvtest.Cluster) {
	failUpdate(t, c, 0, func([]byte) []byte { return []byte("paid") })
	c.Partition([]int{0})
}

func failedPut(t *testing.T, c *kvtest.Cluster) {
	c.Partition([]int{0})
	copyTo(t, c, 0, "key", plainRecord(c, 0, 0, "paid"))
}

func failedDelete(t *testing.T, c *kvtest.Cluster) {
	c.Partition([]int{0})
	copyTo(t, c, 0, "key", replica.Record{Dot: plainRecord(c, 0, 0, "").Dot, Tombstone: true})
}

func failedCausalDelete(t *testing.T, c *kvtest.Cluster) {
	seen := get(t, db(c, 0), "key", "open").Version
	c.Partition([]int{0})
	short, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(db(c, 0).Delete(short, "key", kvstore.Replaces(seen))))
}

// repairFromFirst brings what node 0 holds of "key" to another node.
func repairFromFirst(t *testing.T, c *kvtest.Cluster, node int) {
	held, err := probe.Store(db(c, 0)).Read([]byte("key"))
	require.NoError(t, err)
	copyTo(t, c, node, "key", held.Record)
}

// crashBesideFirst crashes node 2, and starts it again while node 1 is cut off.
func crashBesideFirst(c *kvtest.Cluster) {
	c.Crash(2)
	c.Partition([]int{1})
	c.Restart(2)
	time.Sleep(10 * time.Second)
}

// forgottenBallot stages the race that paxos.Acceptor.MayForgottenBallotOverwrite tells. The failed write comes to
// node 2 in each of three ways, and is read in each of two.
func forgottenBallot(fail failedWrite) func(*testing.T) error {
	return func(t *testing.T) (err error) {
		for _, way := range []string{"before the crash", "after the crash", "by the read"} {
			for _, many := range []bool{false, true} {
				spring := func(t *testing.T, c *kvtest.Cluster) error {
					put(t, db(c, 0), "key", "open", kvstore.All)
					fail(t, c)
					time.Sleep(10 * time.Second)
					failUpdate(t, c, 1, func(old []byte) []byte { return old })
					if way == "before the crash" {
						repairFromFirst(t, c, 2)
					}
					c.Crash(2)
					c.Partition([]int{0}, []int{1}, []int{2})
					c.Restart(2)
					time.Sleep(3 * time.Second) // until the time has passed its range promise
					if way == "after the crash" {
						repairFromFirst(t, c, 2)
					}
					c.Partition([]int{1})
					awaitReads(c)
					return readStays(t, c, many)
				}
				if fell := (trap{spring: spring}).run(t); fell != nil {
					err = errors.Join(err, fmt.Errorf("%s: %w", way, fell))
				}
			}
		}
		return err
	}
}

// awaitReads waits until node 0 has a majority for reads.
func awaitReads(c *kvtest.Cluster) {
	sim.WaitUntil(c, time.Minute, "a majority answers", func() bool {
		_, err := db(c, 0).Get(ctx, "other")
		return errors.Is(err, kvstore.ErrNotFound)
	})
}

// readStays reads "key" at node 0, and again when all nodes have met.
func readStays(t *testing.T, c *kvtest.Cluster, many bool) error {
	read := func() string {
		keys := []string{"key"}
		if many {
			keys = append(keys, "other")
		}
		items, err := db(c, 0).GetMany(ctx, keys)
		require.NoError(t, err)
		return string(items[0].Value)
	}
	first := read()
	c.Heal()
	c.Settle()
	sim.AwaitConvergence(c, 5*time.Minute)
	if second := read(); second != first {
		return fmt.Errorf("a read has shown %q, and a later one %q", first, second)
	}
	return nil
}

var failedWrites = map[string]failedWrite{"Update": failedUpdate, "Put": failedPut, "Delete": failedDelete, "causal Delete": failedCausalDelete}

func TestSimForgottenBallot(t *testing.T) {
	for name, fail := range failedWrites {
		t.Run(name, func(t *testing.T) { require.NoError(t, forgottenBallot(fail)(t)) })
	}
}

// missedBehindHorizon is forgottenBallot where a round brings the failed write to node 2. That write is older than the
// round's horizon, and the ballot newer. With crashFirst node 2 has forgotten the ballot by then.
func missedBehindHorizon(crashFirst bool) func(*testing.T, *kvtest.Cluster) error {
	return func(t *testing.T, c *kvtest.Cluster) error {
		put(t, db(c, 0), "key", "open", kvstore.All)
		time.Sleep(20 * time.Second)
		failed := plainRecord(c, 0, -12*time.Second, "paid")
		failUpdate(t, c, 1, func(old []byte) []byte { return old })
		if crashFirst {
			c.Crash(2)
			c.Restart(2)
		}
		for node := range 3 {
			copyTo(t, c, node, "key", failed)
			s := probe.Store(db(c, node))
			_, err := s.Horizons.AdvanceClosedTimestamp(s.Place().Owned, failed.Dot.Stamp)
			require.NoError(t, err)
			// Node 2 may refuse.
			_ = s.Horizons.AdvanceHorizon(s.Place().Owned, failed.Dot.Stamp, s.EpochAndLossCount(s.Place().Number), nil)
		}
		crashBesideFirst(c)
		return readStays(t, c, false)
	}
}

// recoveryWithoutTheBallot is forgottenBallot among five owners. Node 2 loses its disk, and recovers without node 4,
// which alone has the ballot's record.
func recoveryWithoutTheBallot(t *testing.T, c *kvtest.Cluster) error {
	put(t, db(c, 0), "key", "open", kvstore.All)
	c.Partition([]int{0, 1}, []int{2, 3}, []int{4})
	copyTo(t, c, 0, "key", plainRecord(c, 0, 0, "paid"))
	time.Sleep(2 * time.Second)
	copyTo(t, c, 4, "key", proposed(promise(t, c, "key", 2, 3, 4), "open"))
	c.Crash(2)
	c.LoseDisk(2)
	c.Partition([]int{4})
	c.Restart(2)
	sim.WaitUntil(c, 10*time.Minute, "node 2 has recovered", func() bool {
		return probe.Cluster(db(c, 2)).Ready() && db(c, 2).Metrics().Incomplete == 0
	})
	c.Partition([]int{3}, []int{4})
	time.Sleep(10 * time.Second)
	return readStays(t, c, false)
}

// TestSimReadsAfterCrashWithoutBallots: which reads do without a ballot although a range promise stands above their record, and
// so discard no write at a low level on the far side of a split.
func TestSimReadsAfterCrashWithoutBallots(t *testing.T) {
	strongElsewhere := func(t *testing.T, c *kvtest.Cluster) { put(t, db(c, 0), "other", "v", kvstore.IfAbsent, kvstore.All) }
	for name, before := range map[string]func(*testing.T, *kvtest.Cluster){
		"no strong call was ever made": func(t *testing.T, c *kvtest.Cluster) {
			c.Crash(1)
			c.LoseDisk(1) // A recovery leaves a range promise too.
			c.Restart(1)
			awaitWhole(c)
			put(t, db(c, 0), "key", "old", kvstore.All)
		},
		"the key has only low writes": func(t *testing.T, c *kvtest.Cluster) {
			strongElsewhere(t, c)
			put(t, db(c, 0), "key", "old", kvstore.One)
			time.Sleep(time.Second)
		},
		"a put is behind the horizon": func(t *testing.T, c *kvtest.Cluster) {
			put(t, db(c, 0), "key", "old", kvstore.All)
			time.Sleep(2 * time.Minute)
			strongElsewhere(t, c)
		},
		"a strong write is behind the horizon": func(t *testing.T, c *kvtest.Cluster) {
			put(t, db(c, 0), "key", "old", kvstore.IfAbsent)
			time.Sleep(2 * time.Minute)
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
				put(t, db(c, 0), "first", "so that there is data", kvstore.All)
				before(t, c)
				c.Partition([]int{2})
				put(t, db(c, 2), "key", "new", kvstore.One)
				c.Crash(1)
				c.Restart(1)
				time.Sleep(10 * time.Second)
				get(t, db(c, 0), "key", "old")
				readInAllWays(db(c, 0))
				c.Heal()
				time.Sleep(time.Minute) // until no node takes another for dead
				get(t, db(c, 0), "key", "new", kvstore.All)
			})
		})
	}
}

// TestSimReadAwaitsAnOwnerThatHasJustCrashed: as soon as two owners answer reads, one that needs a ballot succeeds too.
func TestSimReadAwaitsAnOwnerThatHasJustCrashed(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "first", "so that there is data", kvstore.All)
		c.Partition([]int{2})
		time.Sleep(15 * time.Second)
		put(t, db(c, 0), "key", "value", kvstore.IfAbsent)
		c.Crash(1)
		c.Restart(1)
		awaitReads(c)
		get(t, db(c, 0), "key", "value")
	})
}

// TestSimLocalReadsOverlookRangePromises: a data centre that is cut off reads at LocalQuorum, although one of its
// owners is down and another has crashed. A ballot would need the other centre.
func TestSimLocalReadsOverlookRangePromises(t *testing.T) {
	centres := func(i int, o *kvstore.Options) { o.DataCenter, o.Partitions = fmt.Sprint("centre", i/3), 16 }
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 6, Configure: centres}, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		s := probe.Store(db(c, 1))
		require.NoError(t, s.Ballots.MakePromiseDurable(ctx, s.Clock.CurrentNonzeroTimestamp(), time.Now().Add(time.Second)))
		put(t, db(c, 0), "strong", "value", kvstore.IfAbsent, kvstore.All)
		put(t, db(c, 0), "plain", "value", kvstore.All)
		c.Partition([]int{0, 1})
		missed := plainRecord(c, 0, 0, "value")
		c.Crash(1)
		c.Restart(1)
		time.Sleep(10 * time.Second)
		copyTo(t, c, 0, "written back", missed)
		for _, key := range []string{"strong", "plain", "written back"} {
			get(t, db(c, 0), key, "value", kvstore.LocalQuorum)
		}
	})
}
