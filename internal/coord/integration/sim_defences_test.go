//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimDefences switches off one rule of reads and causal writes after the other, and expects a checker to notice.
func TestSimDefences(t *testing.T) {
	sim.RequireBugsDetected(t, []sim.InjectedBug{
		{Name: "reads do not wait for the read repair", Find: halfWritten, Off: defences.ReadRepairWait, Backups: []defences.Rule{defences.ExchangeAtACut, defences.HorizonRounds}, Rule: "K2", Seed: 1},
		{Name: "reads repair no more than they wait for", Find: staleOwner, Off: defences.ReadRepairAllOwners, Backups: []defences.Rule{defences.HintUntilHeld, defences.ExchangeAtACut, defences.HorizonRounds}, Rule: "K5", Seed: 1},
		{Name: "slow owners are waited for", Find: frozen, Off: defences.HedgedRead, Rule: "K8", Seed: 1},
		{Name: "actors live on", Find: counterReuse, Off: defences.FreshActors, Backups: []defences.Rule{defences.UnsyncedLost}, Rule: "K1", Seed: 1},
		{Name: "one actor for plain and causal writes", Find: slowOwner, Off: defences.FreshActorsCausal, Rule: "K1", Seed: 1},
		{Name: "causal writes do not take turns", Find: causalShort, Off: defences.CausalChainKeyLocks, Rule: "K1", Seed: 4},
		{Name: "causal writes are sent though they are not stored", Find: ownersFillUp, Off: defences.CausalChainSyncFirst, Rule: "K1", Seed: 1},
		{Name: "a refusal ends a causal write", Find: ownersFillUp, Off: defences.OneCoordinatorNextOwner, Rule: "K8", Seed: 1},
		{Name: "causal writes supersede what they have not seen", Find: causalShort, Off: defences.JoinKeepUnseen, Rule: "K1", Seed: 1},
		{Name: "any number of siblings", Find: blindWriters, Off: defences.BoundedSiblings, Rule: "K8", Seed: 1},
		{Name: "reads do not heed sessions", Find: sessions, Off: defences.SessionReads, Rule: "K3", Seed: 1},
		{Name: "writes do not heed sessions", Find: sessions, Off: defences.SessionWrites, Rule: "K3", Seed: 2},
		{Name: "a batch has one answer", Find: ownersFillUp, Off: defences.KnownOutcomeBatchStatus, Rule: "K7", Seed: 1},
	})
}

// causalShort is a short storm with causal writes.
func causalShort(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return causalStorm(t, seed, 4*time.Second, set)
}

// halfWritten has writes that only their key's second owner knows read through the
// first, which asks the second, and then through the third, which asks the first; the
// disks of these are slow.
func halfWritten(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		var keys []string
		for i := 0; len(keys) < 3; i++ {
			if key := fmt.Sprint("key", i); sim.OwnersOf(c, key)[1] == 0 {
				keys = append(keys, key)
				sim.PutTestValue(c, 1, key, i)
			}
		}
		c.Partition([]int{0})
		for i, key := range keys {
			_, _ = c.Node(0).Put(ctx, key, check.NewTestValue(key, 100+i, 80))
		}
		c.Heal()
		c.Settle()
		time.Sleep(sim.MaxRedialTime)
		c.SlowDisk(1, 20*time.Millisecond)
		c.SlowDisk(2, 20*time.Millisecond)
		for _, key := range keys {
			owners := sim.OwnersOf(c, key)
			for _, n := range []int{owners[0], owners[2]} {
				_, _ = c.Node(n).Get(ctx, key)
				time.Sleep(time.Microsecond) // calls of one instant are concurrent
			}
		}
		return check.QuorumMonotonicityViolations(c.History())
	})
}

// slowOwner has an owner with a slow disk make a causal write right after a plain one.
func slowOwner(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		c.SlowDisk(1, 50*time.Millisecond)
		_, err := c.Node(1).Put(ctx, "k", check.NewTestValue("k", 1, 80))
		require.NoError(c.T, err)
		_, err = c.Node(1).Put(ctx, "k", check.NewTestValue("k", 2, 80), kvstore.Replaces(kvstore.Version{}))
		require.NoError(c.T, err)
		c.SlowDisk(1, 0)
		return c.Violations()
	})
}

// frozen has one node stand still for a moment while others read.
func frozen(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 0, "k", 1)
		start := c.Now()
		c.Freeze(int(seed%2+1), 900*time.Millisecond)
		for c.Now() < start+800*time.Millisecond {
			_, _ = c.Node(0).Get(ctx, "k")
			time.Sleep(10 * time.Millisecond)
		}
		return clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{
			{Name: "one node frozen", From: start, To: c.Now(), MinSuccessRate: 1, MaxLatency: 300 * time.Millisecond, Quantile: 1}}})
	})
}

// counterReuse has a node that coordinated causal writes lose what was not synced, and
// write again.
func counterReuse(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	set = sim.CombineOptions(set, func(o *kvstore.Options) { o.Sync = kvstore.SyncNever })
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		blind := func(id int) {
			_, err := c.Node(1).Put(ctx, "k", check.NewTestValue("k", id, 80), kvstore.Replaces(kvstore.Version{}))
			require.NoError(c.T, err)
		}
		for id := range 5 {
			blind(id)
		}
		c.Crash(1)
		c.Restart(1)
		c.Ready()
		blind(100)
		return c.Violations()
	})
}

// ownersFillUp has the volume of an owner full while values are put causally, and then
// those of two while a batch is applied.
func ownersFillUp(t *testing.T, seed uint64, set func(*kvstore.Options)) (found []check.Violation) {
	var one, two sim.FaultyDisk
	configure := func(i int, o *kvstore.Options) {
		o.MaxRequest = time.Second
		one.ConfigureNode(1)(i, o)
		two.ConfigureNode(2)(i, o)
		if set != nil {
			set(o)
		}
	}
	sim.Run(t, seed, &kvtest.Options{Configure: configure}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		start := c.Now()
		for id := range 10 {
			one.Full.Store(id > 0 && id < 5)
			_, _ = c.Node(1).Put(ctx, "k", check.NewTestValue("k", id, 80), kvstore.Replaces(kvstore.Version{}))
			time.Sleep(100 * time.Millisecond)
		}
		found = clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{{Name: "one volume full", From: start, To: c.Now(), MinSuccessRate: 1}}})
		one.Full.Store(true)
		two.Full.Store(true)
		var b kvstore.Batch
		b.Put("a", check.NewTestValue("a", 1, 80))
		b.Put("b", check.NewTestValue("b", 1, 80))
		if err := c.Node(0).Apply(ctx, &b); err == nil {
			found = append(found, check.Violation{Rule: "K7", Why: "a batch was acknowledged that one owner has"})
		}
		one.Full.Store(false)
		two.Full.Store(false)
		found = append(found, c.Violations()...)
	})
	return found
}

// blindWriters write what nobody has seen, and watch how many siblings there are.
func blindWriters(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		for id := range kvstore.MaxSiblings + 20 {
			_, _ = c.Node(id%3).Put(ctx, "k", check.NewTestValue("k", id, 80), kvstore.Replaces(kvstore.Version{}))
		}
		it, err := c.Node(0).Get(ctx, "k")
		require.NoError(c.T, err)
		return clustercheck.LivenessViolations(nil, clustercheck.LivenessRequirements{Peaks: []clustercheck.PeakAndLimit{{Name: "siblings", Value: int64(len(it.Siblings())), Limit: kvstore.MaxSiblings}}})
	})
}

// sessions are short ones at level One, through any node, of clients whose clocks
// differ from those of others.
func sessions(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Loss: 0.05}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		sim.AwaitMembers(c, 3)
		for i := range 3 {
			c.Skew(i, time.Duration(i-1)*240*time.Millisecond)
		}
		var clients sync.WaitGroup
		var over atomic.Bool
		leave := func() { over.Store(true); clients.Wait() }
		defer leave()
		for client := range 6 {
			clients.Go(func() {
				draw := rand.New(rand.NewPCG(seed, uint64(client)))
				ctx := kvtest.WithSession(kvtest.WithClient(ctx, client))
				for i := 0; !over.Load(); i++ {
					time.Sleep(time.Duration(draw.ExpFloat64() * float64(5*time.Millisecond)))
					node, key := c.Node(draw.IntN(3)), fmt.Sprint("key", draw.IntN(10))
					if draw.IntN(2) == 0 {
						_, _ = node.Get(ctx, key, kvstore.One)
					} else {
						_, _ = node.Put(ctx, key, check.NewTestValue(key, client<<20|i, 60), kvstore.One)
					}
				}
			})
		}
		for range 5 {
			c.Cut(int(seed%3), int((seed+1)%3))
			time.Sleep(300 * time.Millisecond)
			c.Heal()
			time.Sleep(100 * time.Millisecond)
		}
		leave()
		return check.SessionViolations(c.History())
	})
}
