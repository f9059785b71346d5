package hints_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimDefences switches off one rule of hints after the other, and expects a checker to notice.
func TestSimDefences(t *testing.T) {
	hintsAlone := []defences.Rule{defences.ExchangeAtACut, defences.HorizonRounds, defences.ReadRepairQuorum}
	sim.RequireBugsDetected(t, []sim.InjectedBug{
		{Name: "no hints", Find: missed, Off: defences.HintUntilHeld, Backups: hintsAlone, Rule: "K5", Seed: 5},
		{Name: "hints replace each other", Find: hintOrder, Off: defences.HintUntilHeldMerge, Backups: hintsAlone, Rule: "K5", Seed: 1},
		{Name: "hints are forgotten over a restart", Find: missed, Off: defences.HintUntilHeldLoad, Backups: hintsAlone, Rule: "K5", Seed: 5},
		{Name: "what came meanwhile counts as delivered", Find: hintRace, Off: defences.HintUntilHeldNewerWrite, Backups: hintsAlone, Rule: "K5", Seed: 3},
		{Name: "hints that failed count as delivered", Find: hintLoss, Off: defences.HintUntilHeldAck, Backups: hintsAlone, Rule: "K5", Seed: 2},
		{Name: "sloppy-quorum hints without room", Find: sloppyApart, Off: defences.StrictQuorumHintSpace, Set: func(o *kvstore.Options) { o.HintBytes = 600 }, Rule: "K1", Seed: 1},
		{Name: "rounds do not heed sloppy-quorum hints", Find: sloppyApart, Off: defences.HorizonSloppyHints, Rule: "K1", Seed: 1},
	})
}

// missed has the last of four nodes miss writes, some of which are acknowledged while
// it is back and hints are on their way; those who keep hints restart.
func missed(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 4)
		c.Settle()
		draw := rand.New(rand.NewPCG(seed, 8))
		id := 0
		write := func(d time.Duration) {
			var clients sync.WaitGroup
			for client := range 4 {
				first := id
				id += 1000
				clients.Go(func() {
					for i, start := 0, c.Now(); c.Now()-start < d; i++ {
						key := fmt.Sprint("key", (i+client)%8)
						_, _ = c.Node(client%3).Put(ctx, key, check.NewTestValue(key, first+i, 80))
						time.Sleep(time.Duration(5+client) * time.Millisecond)
					}
				})
			}
			clients.Wait()
		}
		c.Stop(3)
		write(time.Second)
		time.Sleep(5 * time.Second) // all hints are stored
		for i := range 3 {
			c.Stop(i)
			c.Restart(i)
		}
		c.Settle()
		c.Restart(3)
		time.Sleep(time.Duration(draw.Int64N(int64(2 * time.Second))))
		for range 3 { // it comes and goes
			from := draw.IntN(3)
			c.Cut(from, 3)
			write(300 * time.Millisecond)
			c.Heal()
			write(300 * time.Millisecond)
			c.Cut(3, from)
			write(300 * time.Millisecond)
			c.Heal()
		}
		c.Settle()
		time.Sleep(time.Minute)
		return sim.ConvergenceViolations(c, clustercheck.Exchanged)
	})
}

// hintOrder has two coordinators write the same keys at the same time, while messages
// overtake each other, for an owner that is away.
func hintOrder(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Nodes: 4, MaxDelay: 50 * time.Millisecond}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 4)
		c.Settle()
		c.Stop(3)
		time.Sleep(20 * time.Second)
		var writes sync.WaitGroup
		for i := range 50 {
			key := fmt.Sprint("key", i)
			for n := range 3 {
				writes.Go(func() { _, _ = c.Node(n).Put(ctx, key, check.NewTestValue(key, 3*i+n, 80)) })
			}
		}
		writes.Wait()
		time.Sleep(5 * time.Second)
		c.Restart(3)
		c.Settle()
		time.Sleep(time.Minute)
		return sim.ConvergenceViolations(c, clustercheck.Exchanged)
	})
}

// hintLoss has hints lost on their way.
func hintLoss(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Loss: 0.2}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Stop(2)
		for i := range 30 {
			key := fmt.Sprint("key", i)
			for try := 0; ; try++ { // one that fails leaves no hint
				if _, err := c.Node(i%2).Put(ctx, key, check.NewTestValue(key, 1000*i+try, 80)); err == nil {
					break
				}
			}
		}
		c.Restart(2)
		c.Settle()
		time.Sleep(5 * time.Minute)
		return sim.ConvergenceViolations(c, clustercheck.Exchanged)
	})
}

// hintRace has one coordinator write what does not reach one owner, and a fallback that
// delivers hints of it meanwhile.
func hintRace(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 4)
		c.Settle()
		for i := range 8 {
			sim.PutTestValue(c, 0, fmt.Sprint("key", i), i)
		}
		c.Cut(0, 3)
		for i := range 30 { // until it is noticed
			sim.PutTestValue(c, 0, fmt.Sprint("key", i%8), 10+i)
			time.Sleep(time.Second)
		}
		c.SlowDisk(3, 50*time.Millisecond) // it answers when there are more
		var writes sync.WaitGroup
		for i := range 1000 {
			key := fmt.Sprint("key", i%8)
			writes.Go(func() { _, _ = c.Node(0).Put(ctx, key, check.NewTestValue(key, 100+i, 80)) })
			time.Sleep(time.Millisecond)
		}
		writes.Wait()
		c.SlowDisk(3, 0)
		c.Heal()
		c.Settle()
		time.Sleep(time.Minute)
		return sim.ConvergenceViolations(c, clustercheck.Exchanged)
	})
}
