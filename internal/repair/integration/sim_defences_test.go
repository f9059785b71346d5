//go:build system || invariants

package integration_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// TestSimDefences switches off one rule of repair after the other, and expects a checker to notice.
func TestSimDefences(t *testing.T) {
	roundsAlone := []defences.Rule{defences.ExchangeAtACut, defences.HintUntilHeld}
	sim.RequireBugsDetected(t, []sim.InjectedBug{
		{Name: "no exchange", Find: behind, Off: defences.ExchangeAtACut, Backups: []defences.Rule{defences.HintUntilHeld, defences.HorizonRounds}, Rule: "K5", Seed: 1},
		{Name: "needs are met by comparisons of what was before", Find: missedLately, Off: defences.ExchangeAtACutRepairRequest, Rule: "K5", Seed: 1},
		{Name: "no rounds", Find: awhileAway, Off: defences.HorizonRounds, Rule: "K5", Seed: 1},
		{Name: "rounds without those who are away", Find: awhileAway, Off: defences.HorizonAllOwners, Backups: []defences.Rule{defences.ExchangeAtACut, defences.HintUntilHeld, defences.StaleDirectory}, Rule: "K1", Seed: 2, Check: "horizon"},
		{Name: "rounds without a merge", Find: awhileAway, Off: defences.HorizonMerge, Backups: roundsAlone, Rule: "K1", Seed: 1, Check: "horizon"},
		{Name: "deletes are forgotten at once", Find: awhileAway, Off: defences.HorizonPurge, Backups: []defences.Rule{defences.HintUntilHeld}, Rule: "K1", Seed: 1},
		{Name: "what comes late is taken", Find: lateHint, Off: defences.RefuseClosed, Rule: "K1", Seed: 1, Check: "refuse-closed"},
		{Name: "what was not synced counts after a power cut", Find: lapse, Off: defences.UnsyncedLost, Backups: []defences.Rule{defences.HintUntilHeld, defences.ExchangeAtACut, defences.HorizonRounds}, Rule: "K2", Seed: 1},
		{Name: "a node with an empty disk counts at once", Find: lostDisk, Off: defences.IncompleteOwnerReplacement, Backups: []defences.Rule{defences.HintUntilHeld, defences.ExchangeAtACut, defences.HorizonRounds}, Rule: "K2", Seed: 1},
		{Name: "who took another's place takes writes at once", Find: followedAlive, Off: defences.IncompleteOwnerRefuseWrites, Rule: "K2", Seed: 1},
		{Name: "two take places of one partition at once", Find: followedTwice, Off: defences.IncompleteOwnerOneReplacement, Rule: "K2", Seed: 1},
		{Name: "a causal write brings back what it had read", Find: forgotten, Off: defences.RefuseClosedCausal, Rule: "K1", Seed: 1},
		{Name: "a change brings back what it had read", Find: forgottenRead, Off: defences.HorizonForgottenBase, Rule: "K1", Seed: 1},
	})
}

// behind has a node miss writes.
func behind(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		missWrites(c, 3, 50)
		time.Sleep(2 * time.Minute)
		return sim.ConvergenceViolations(c, clustercheck.Exchanged)
	})
}

// forgotten has a delete forgotten while a causal write is under way, see
// TestForgottenMeanwhile.
func forgotten(t *testing.T, _ uint64, _ func(*kvstore.Options)) (found []check.Violation) {
	for _, v := range forgottenMeanwhile(t) {
		if v != "new" {
			found = append(found, check.Violation{Rule: "K1", Why: "a deleted value is back: " + v})
		}
	}
	return found
}

// forgottenRead has a change made of what was deleted and forgotten after it was read, see
// TestForgottenBase.
func forgottenRead(t *testing.T, _ uint64, _ func(*kvstore.Options)) (found []check.Violation) {
	for _, element := range forgottenBase(t) {
		if element != "new" {
			found = append(found, check.Violation{Rule: "K1", Why: "a deleted element is back: " + element})
		}
	}
	return found
}

// awhileAway has a node away while keys are deleted; the others compact. In the end
// what was deleted is gone everywhere.
func awhileAway(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		away := int(seed % 3)
		deleteAll(c, 10, away)
		for range 3 {
			time.Sleep(30 * time.Second)
			for i, n := range c.Nodes() {
				if i != away {
					require.NoError(c.T, probe.Compact(n.DB()))
				}
			}
		}
		c.Restart(away)
		c.Settle()
		time.Sleep(sim.TwoRounds)
		sim.CompactAndCountTombstones(c)
		return append(sim.ConvergenceViolations(c, clustercheck.Purged), c.Violations()...)
	})
}

// lateHint has a hint kept, by a node that is no owner and is away, until what it is
// about was deleted and forgotten.
func lateHint(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 4)
		c.Settle()
		key := sim.KeyOwnedBy(c.Node(0).DB(), "n0", "n1", "n2")
		owner := 1 + int(seed%2)
		c.Crash(owner)
		time.Sleep(20 * time.Second)
		sim.PutTestValue(c, 0, key, 1)
		time.Sleep(30 * time.Second)
		require.NotZero(c.T, c.Node(3).DB().Metrics().PendingHints)
		c.Stop(3)
		c.Restart(owner)
		time.Sleep(time.Minute) // exchanges bring it
		require.NoError(c.T, c.Node(0).Delete(ctx, key, kvstore.All))
		time.Sleep(sim.TwoRounds + 30*time.Second)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
		c.Restart(3)
		c.Settle()
		sim.AwaitHintsDelivered(c, time.Minute)
		return c.Violations()
	})
}

// TestSimDamageDefences: each rule of damage, switched off, is missed by a run that goes
// well with it.
func TestSimDamageDefences(t *testing.T) {
	effort.SkipInQuickRun(t)
	var far atomic.Int64 // how long a message from node 3 to node 1 takes
	apart := kvtest.Options{Nodes: 4, Distance: func(from, to int) time.Duration {
		if from == 3 && to == 1 {
			return time.Duration(far.Load())
		}
		return 0
	}}
	for _, tt := range []struct {
		name    string
		defence defences.Rule
		o       kvtest.Options
		run     func(c *kvtest.Cluster) ([]kvtest.Violation, int)
	}{
		{"a stale copy is found out", defences.StaleDirectory, kvtest.Options{}, oldDirectory},
		{"what others forgot is dropped", defences.IncompleteOwnerDrop, kvtest.Options{}, oldDirectory},
		{"enough others", defences.IncompleteOwnerQuorum, kvtest.Options{}, missedByTwo},
		{"enough others in the data centre", defences.IncompleteOwnerQuorum, kvtest.Options{Nodes: 6, Configure: func(i int, o *kvstore.Options) {
			o.DataCenter, o.Read, o.Write = fmt.Sprint("dc", i/3), kvstore.LocalQuorum, kvstore.LocalQuorum
		}}, missedByTwo},
		{"the others close first", defences.IncompleteOwnerCloseFirst, apart, acknowledgedTwice(&far)},
		{"a slow read looks again", defences.ReadRepairLookAgain, apart, lostMeanwhile(&far)},
		{"an incomplete owner", defences.IncompleteOwner, kvtest.Options{}, missedByTwo},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.defence == defences.ReadRepairLookAgain {
				sim.DisableRule(t, defences.ReadOnce) // it has this read look again too, as long as the write is recent
				// The read must have both records after one round trip, but checksums that differ cost a second one.
				sim.DisableRule(t, defences.EqualReads)
			}
			sim.Run(t, 1, &tt.o, func(c *kvtest.Cluster) {
				violations, differ := tt.run(c)
				require.Empty(c.T, violations)
				require.Zero(c.T, differ)
			})
			sim.DisableRule(t, tt.defence)
			const seeds = 20
			for seed := uint64(1); seed <= seeds; seed++ {
				found := 0
				sim.Run(t, seed, &tt.o, func(c *kvtest.Cluster) {
					violations, differ := tt.run(c)
					found = len(violations) + differ
				})
				if found > 0 {
					t.Logf("found by seed %d", seed)
					return
				}
			}
			t.Errorf("not found by %d seeds", seeds)
		})
	}
}

// missedByTwo gives the violations of a run in which a node recovers with one of the others
// that has missed a write, while the one that has it is away.
func missedByTwo(c *kvtest.Cluster) ([]kvtest.Violation, int) {
	const keys = 20
	fillTables(c, keys)
	c.Partition([]int{0, 1}, []int{2})
	for i := range keys {
		sim.PutTestValue(c, 0, fmt.Sprint("key", i), 100+i)
	}
	sim.Flush(c, 1)
	for _, name := range sim.TableFilePaths(c, 1) {
		sim.CorruptFile(c, 1, name)
	}
	c.Heal()
	c.Crash(0)
	meet(c, 1, keys)
	time.Sleep(time.Minute)
	for i := range keys {
		_, _ = c.Node(1+i%2).Get(ctx, fmt.Sprint("key", i))
	}
	c.Restart(0)
	c.Settle()
	sim.AwaitDataRecovered(c, 2*time.Minute)
	return c.Violations(), 0
}

// acknowledgedTwice gives the violations of a run in which one owner acknowledges a
// write, loses it and recovers before the write comes to the second one.
func acknowledgedTwice(far *atomic.Int64) func(c *kvtest.Cluster) ([]kvtest.Violation, int) {
	return func(c *kvtest.Cluster) ([]kvtest.Violation, int) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		r := c.Node(3).DB().Ring()
		key := sim.KeyOwnedBy(c.Node(3).DB(), "n0", "n1", "n2")
		require.Len(c.T, r.Owners(r.Partition(ring.Token(key))), 3)
		sim.PutTestValue(c, 3, key, 1)
		far.Store(int64(4500 * time.Millisecond)) // A longer silence may close the connection.
		c.Cut(3, 2)
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, _ = c.Node(3).Put(ctx, key, check.NewTestValue(key, 2, 80))
		}()
		time.Sleep(100 * time.Millisecond)
		sim.Flush(c, 0)
		for _, name := range sim.TableFilePaths(c, 0) {
			sim.CorruptFile(c, 0, name)
		}
		_, _ = c.Node(0).Get(ctx, key, kvstore.One)
		time.Sleep(4 * time.Second) // it has recovered
		require.Zero(c.T, sim.CountIncompletePartitions(c))
		require.NotZero(c.T, c.Node(0).DB().Metrics().Healed)
		<-done
		far.Store(0)
		c.Partition([]int{1, 3})
		time.Sleep(100 * time.Millisecond)
		_, _ = c.Node(0).Get(ctx, key)
		c.Heal()
		return c.Violations(), 0
	}
}

// lostMeanwhile gives the violations of a run in which a read finds a write at one owner,
// which loses it and recovers before the second one has it back from the read.
func lostMeanwhile(far *atomic.Int64) func(c *kvtest.Cluster) ([]kvtest.Violation, int) {
	return func(c *kvtest.Cluster) ([]kvtest.Violation, int) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		key := "key"
		for i := 0; !slices.Equal(sim.OwnersOf(c, key), []int{0, 1, 2}); i++ { // reads ask the first two
			key = fmt.Sprint("key", i)
		}
		sim.PutTestValue(c, 3, key, 0)
		putAlone(c, 0, key, 1)
		c.Cut(2, 3)
		c.Cut(3, 2)
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, _ = c.Node(3).Get(ctx, key)
		}()
		time.Sleep(300 * time.Microsecond) // it has asked, and nobody has answered
		far.Store(int64(2 * time.Second))
		time.Sleep(100 * time.Millisecond)
		sim.Flush(c, 0)
		for _, name := range sim.TableFilePaths(c, 0) {
			sim.CorruptFile(c, 0, name)
		}
		for range c.Node(0).DB().Scan(ctx, kvstore.One) { // a Get would find it in the cache
		}
		time.Sleep(1500 * time.Millisecond) // it has recovered
		require.Zero(c.T, sim.CountIncompletePartitions(c))
		require.NotZero(c.T, c.Node(0).DB().Metrics().Healed)
		putAlone(c, 1, key, 2)
		<-done
		far.Store(0)
		c.Partition([]int{1, 3})
		time.Sleep(100 * time.Millisecond)
		_, _ = c.Node(0).Get(ctx, key)
		c.Heal()
		return c.Violations(), 0
	}
}
