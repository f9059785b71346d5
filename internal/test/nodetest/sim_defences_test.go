//go:build system || invariants

package nodetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimDefences switches off one rule after the other, and expects a checker to notice.
func TestSimDefences(t *testing.T) {
	sim.RequireBugsDetected(t, []sim.InjectedBug{
		{Name: "reads do not repair", Find: storm, Off: defences.ReadRepairQuorum, Rule: "K2", Seed: 1},
		{Name: "reads of a key with one writer do not repair", Find: oneWriter, Off: defences.ReadRepairQuorum, Rule: "K4", Seed: 5},
		{Name: "digests that differ do not count", Find: storm, Off: defences.ReadRepairDigests, Rule: "K2", Seed: 1},
		{Name: "superseded writes are acknowledged", Find: storm, Off: defences.Superseded, Rule: "K2", Seed: 51},
		{Name: "failed writes left nothing", Find: storm, Off: defences.KnownOutcome, Rule: "K7", Seed: 1},
		{Name: "reads at One", Find: storm, Set: func(o *kvstore.Options) { o.Read = kvstore.One }, Rule: "K2", Seed: 1},
		{Name: "writes at One", Find: storm, Set: func(o *kvstore.Options) { o.Write = kvstore.One }, Rule: "K2", Seed: 1},
		{Name: "acknowledged before the sync", Find: blackout, Set: func(o *kvstore.Options) { o.Sync = kvstore.SyncNever }, Rule: "K1", Seed: 1},
		{Name: "any stamp is taken", Find: clockJump, Off: defences.ClockBoundFuture, Backups: []defences.Rule{defences.ClockBoundSharedTime}, Rule: "K8", Seed: 1},
		{Name: "a node with a wrong clock is left alone", Find: wrongClock, Off: defences.HandedOver, Rule: "K8", Seed: 1},
		{Name: "stamps follow the own clock", Find: clocksPutRight, Off: defences.ClockBoundSharedTime, Rule: "K8", Seed: 1},
		{Name: "stamps begin anew at a start", Find: clockBack, Off: defences.ClockCeiling, Backups: []defences.Rule{defences.Superseded}, Rule: "K2", Seed: 1},
		{Name: "values do not expire", Find: expiring, Off: defences.DeadlineStaysOnRead, Rule: "K6", Seed: 1},
		{Name: "data is taken while members join", Find: joining, Off: defences.EmptyJoinFence, Rule: "K2", Seed: 1},
		{Name: "hints do not yield to clients' writes", Find: stormOfRetries, Off: defences.RepairYieldsHints, Rule: "K8", Seed: 1},
	})
}

// storm is a short and violent history of plain writes.
func storm(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return stormy(t, seed, set, false)
}

// oneWriter is such a history in which each client has a key of its own, too.
func oneWriter(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return stormy(t, seed, set, true)
}

func stormy(t *testing.T, seed uint64, set func(*kvstore.Options), alone bool) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Loss: 0.1}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		w := &sim.RandomClients{C: c, Keys: 3, Nodes: []int{0, 1, 2}, ThinkTime: 5 * time.Millisecond, SingleWriterKeys: alone}
		w.Start(6)
		defer w.Stop()
		c.Storm(5 * time.Second)
		w.Stop()
		return c.Violations()
	})
}

// blackout cuts the power of all nodes right after writes were acknowledged.
func blackout(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for i := range 20 {
			sim.PutTestValue(c, i%3, fmt.Sprint("key", i), i)
		}
		for i := range 3 {
			c.Crash(i)
		}
		for i := range 3 {
			c.Restart(i)
		}
		return c.Violations()
	})
}

// clockJump has the clock of one node jump far ahead for a moment. The others go on
// writing, whatever that one wrote.
func clockJump(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		sim.PutTestValue(c, 0, "k", 0)
		c.Skew(2, time.Duration(1+seed)*10*time.Second)
		_, _ = c.Node(2).Put(ctx, "k", check.NewTestValue("k", 1, 80))
		start := c.Now()
		for id := 2; id < 10; id++ {
			_, _ = c.Node(id%2).Put(ctx, "k", check.NewTestValue("k", id, 80))
		}
		return clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{{Name: "one clock ahead", From: start, To: c.Now(), MinSuccessRate: 1}}})
	})
}

// wrongClock has a client call a node whose clock is wrong, and that knows it.
func wrongClock(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		c.Skew(2, time.Duration(1+seed)*10*time.Second)
		time.Sleep(sim.ClockJumpDetectionTime)
		start := c.Now()
		for id := range 10 {
			_, _ = c.Node(2).Put(ctx, "k", check.NewTestValue("k", id, 80))
			_, _ = c.Node(2).Get(ctx, "k")
		}
		return clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{{Name: "one clock wrong", From: start, To: c.Now(), MinSuccessRate: 1}}})
	})
}

// clocksPutRight has clients call a cluster whose clocks were all ahead and are put right.
func clocksPutRight(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Stopped: true}, set, func(c *kvtest.Cluster) []check.Violation {
		begin(c, time.Duration(1+seed)*10*time.Second)
		sim.PutTestValue(c, 0, "k", 0)
		for i := range 3 {
			c.Skew(i, 0)
		}
		start := c.Now()
		for id := range 10 {
			_, _ = c.Node(id%3).Put(ctx, "k", check.NewTestValue("k", 1+id, 80))
			_, _ = c.Node(id%3).Get(ctx, "k")
		}
		return clustercheck.LivenessViolations(c.History(), clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{{Name: "clocks put right", From: start, To: c.Now(), MinSuccessRate: 1}}})
	})
}

// clockBack has a node that is alone lose power, and come back with its clock set
// back a little.
func clockBack(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Nodes: 1}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		sim.PutTestValue(c, 0, "k", 1)
		require.NoError(c.T, probe.Compact(c.Node(0).DB())) // no longer in memory
		c.Crash(0)
		c.Skew(0, -time.Duration(100+seed%400)*time.Millisecond)
		c.Restart(0)
		c.Ready()
		sim.PutTestValue(c, 0, "k", 2)
		return c.Violations()
	})
}

// expiring reads values around the end of their time.
func expiring(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) (found []check.Violation) {
		c.Ready()
		_, err := c.Node(0).Put(ctx, "k", check.NewTestValue("k", 1, 80), kvstore.TTL(time.Second))
		require.NoError(c.T, err)
		for i := range 20 {
			it, err := c.Node(i%3).Get(ctx, "k")
			require.True(c.T, err == nil || errors.Is(err, kvstore.ErrNotFound), "%v", err)
			if it.Found() && !it.Expires.After(time.Now()) {
				found = append(found, check.Violation{Rule: "K6", Why: "a value was read after its end"})
			}
			time.Sleep(100 * time.Millisecond)
		}
		return found
	})
}

// joining has clients write from the first moment on, while members join.
func joining(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Stopped: true, Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		draw := rand.New(rand.NewPCG(seed, 7))
		for i := range 4 {
			c.Restart(i)
		}
		for i := range 200 {
			key := fmt.Sprint("key", i)
			_, _ = c.Node(i%4).Put(ctx, key, check.NewTestValue(key, i, 80))
			time.Sleep(time.Duration(draw.Int64N(int64(10 * time.Millisecond))))
		}
		for i := range 200 {
			_, _ = c.Node(i%4).Get(ctx, fmt.Sprint("key", i))
		}
		return check.QuorumMonotonicityViolations(c.History())
	})
}
