package nodetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/check"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimDefences switches off one rule after the other, and expects a checker to notice.
func TestSimDefences(t *testing.T) {
	hintsAlone := []string{"Exchange", "Rounds", "WriteBack"}
	roundsAlone := []string{"Exchange", "Hints"}
	sim.Find(t, []sim.Bug{
		{Name: "reads do not write back", Find: storm, Off: "WriteBack", Rule: "K2", Seed: 1},
		{Name: "reads of a key with one writer do not write back", Find: oneWriter, Off: "WriteBack", Rule: "K4", Seed: 5},
		{Name: "reads do not wait for the write-back", Find: halfWritten, Off: "WaitBack", Backups: []string{"Exchange", "Rounds"}, Rule: "K2", Seed: 1},
		{Name: "reads repair no more than they wait for", Find: staleOwner, Off: "ReadRepair", Backups: []string{"Hints", "Exchange", "Rounds"}, Rule: "K5", Seed: 1},
		{Name: "digests that differ do not count", Find: storm, Off: "Digests", Rule: "K2", Seed: 1},
		{Name: "slow owners are waited for", Find: frozen, Off: "SpareReads", Rule: "K8", Seed: 1},
		{Name: "superseded writes are acknowledged", Find: storm, Off: "Restamp", Rule: "K2", Seed: 51},
		{Name: "failed writes left nothing", Find: storm, Off: "Outcomes", Rule: "K7", Seed: 1},
		{Name: "reads at One", Find: storm, Set: func(o *kvstore.Options) { o.Read = kvstore.One }, Rule: "K2", Seed: 1},
		{Name: "writes at One", Find: storm, Set: func(o *kvstore.Options) { o.Write = kvstore.One }, Rule: "K2", Seed: 1},
		{Name: "acknowledged before the sync", Find: blackout, Set: func(o *kvstore.Options) { o.Sync = kvstore.SyncNever }, Rule: "K1", Seed: 1},
		{Name: "actors live on", Find: counterReuse, Off: "FreshActors", Backups: []string{"DoubtUnsynced"}, Rule: "K1", Seed: 1},
		{Name: "one actor for plain and causal writes", Find: slowOwner, Off: "CausalActors", Rule: "K1", Seed: 1},
		{Name: "causal writes do not take turns", Find: causalShort, Off: "KeyLocks", Rule: "K1", Seed: 4},
		{Name: "causal writes are sent though they are not stored", Find: fullDisk, Off: "SyncFirst", Rule: "K1", Seed: 1},
		{Name: "a refusal ends a causal write", Find: fullDisk, Off: "NextOwner", Rule: "K8", Seed: 1},
		{Name: "causal writes supersede what they have not seen", Find: causalShort, Off: "KeepUnseen", Rule: "K1", Seed: 1},
		{Name: "any number of siblings", Find: blindWriters, Off: "SiblingLimit", Rule: "K8", Seed: 1},
		{Name: "reads do not heed sessions", Find: sessions, Off: "Sessions", Rule: "K3", Seed: 1},
		{Name: "writes do not heed sessions", Find: sessions, Off: "SessionFloor", Rule: "K3", Seed: 2},
		{Name: "any stamp is taken", Find: clockJump, Off: "FutureStamps", Backups: []string{"SharedTime"}, Rule: "K8", Seed: 1},
		{Name: "a node with a wrong clock is left alone", Find: wrongClock, Off: "HandOver", Rule: "K8", Seed: 1},
		{Name: "stamps follow the own clock", Find: clocksPutRight, Off: "SharedTime", Rule: "K8", Seed: 1},
		{Name: "stamps begin anew at a start", Find: clockBack, Off: "Ceiling", Backups: []string{"Restamp"}, Rule: "K2", Seed: 1},
		{Name: "values do not expire", Find: expiring, Off: "TTL", Rule: "K6", Seed: 1},
		{Name: "a batch has one answer", Find: fullDisk, Off: "BatchStatus", Rule: "K7", Seed: 1},
		{Name: "data is taken while members join", Find: joining, Off: "Fence", Rule: "K2", Seed: 1},
		{Name: "no hints", Find: missed, Off: "Hints", Backups: hintsAlone, Rule: "K5", Seed: 5},
		{Name: "hints replace each other", Find: hintOrder, Off: "HintJoin", Backups: hintsAlone, Rule: "K5", Seed: 1},
		{Name: "hints are forgotten over a restart", Find: missed, Off: "HintLoad", Backups: hintsAlone, Rule: "K5", Seed: 5},
		{Name: "what came meanwhile counts as delivered", Find: hintRace, Off: "HintStamps", Backups: hintsAlone, Rule: "K5", Seed: 3},
		{Name: "hints that failed count as delivered", Find: hintLoss, Off: "HintAck", Backups: hintsAlone, Rule: "K5", Seed: 2},
		{Name: "hints do not yield to clients' writes", Find: stormOfRetries, Off: "HintYield", Rule: "K8", Seed: 1},
		{Name: "no exchange", Find: behind, Off: "Exchange", Backups: []string{"Hints", "Rounds"}, Rule: "K5", Seed: 1},
		{Name: "needs are met by comparisons of what was before", Find: missedLately, Off: "NeedCut", Rule: "K5", Seed: 1},
		{Name: "no rounds", Find: awhileAway, Off: "Rounds", Rule: "K5", Seed: 1},
		{Name: "rounds without those who are away", Find: awhileAway, Off: "AllOwners", Backups: []string{"Exchange", "Hints", "OldCopy"}, Rule: "K1", Seed: 2},
		{Name: "rounds without a merge", Find: awhileAway, Off: "Merge", Backups: roundsAlone, Rule: "K1", Seed: 1},
		{Name: "deletes are forgotten at once", Find: awhileAway, Off: "Purge", Backups: []string{"Hints"}, Rule: "K1", Seed: 1},
		{Name: "what comes late is taken", Find: lateHint, Off: "Promise", Rule: "K1", Seed: 1},
		{Name: "what was not synced counts after a power cut", Find: lapse, Off: "DoubtUnsynced", Backups: []string{"Hints", "Exchange", "Rounds"}, Rule: "K2", Seed: 1},
		{Name: "a node with an empty disk counts at once", Find: lostDisk, Off: "Replacement", Backups: []string{"Hints", "Exchange", "Rounds"}, Rule: "K2", Seed: 1},
		{Name: "who took another's place takes writes at once", Find: followedAlive, Off: "RefuseWrites", Rule: "K2", Seed: 1},
		{Name: "two take places of one partition at once", Find: followedTwice, Off: "OneReplacement", Rule: "K2", Seed: 1},
		{Name: "a causal write brings back what it had read", Find: forgotten, Off: "Late", Rule: "K1", Seed: 1},
		{Name: "a change brings back what it had read", Find: forgottenRead, Off: "ForgottenBase", Rule: "K1", Seed: 1},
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
	return sim.Play(t, seed, kvtest.Options{Loss: 0.1}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		w := &sim.Crowd{C: c, Keys: 3, Nodes: []int{0, 1, 2}, Think: 5 * time.Millisecond, Alone: alone}
		w.Start(6)
		defer w.Leave()
		c.Storm(5 * time.Second)
		w.Leave()
		return c.Violations()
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
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		var keys []string
		for i := 0; len(keys) < 3; i++ {
			if key := fmt.Sprint("key", i); sim.OwnersOf(c, key)[1] == 0 {
				keys = append(keys, key)
				sim.Put(c, 1, key, i)
			}
		}
		c.Partition([]int{0})
		for i, key := range keys {
			_, _ = c.Node(0).Put(ctx, key, check.Value(key, 100+i, 80))
		}
		c.Heal()
		c.Settle()
		time.Sleep(sim.Redialed)
		c.SlowDisk(1, 20*time.Millisecond)
		c.SlowDisk(2, 20*time.Millisecond)
		for _, key := range keys {
			owners := sim.OwnersOf(c, key)
			for _, n := range []int{owners[0], owners[2]} {
				_, _ = c.Node(n).Get(ctx, key)
				time.Sleep(time.Microsecond) // calls of one instant are concurrent
			}
		}
		return check.Dominance(c.History())
	})
}

// blackout cuts the power of all nodes right after writes were acknowledged.
func blackout(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for i := range 20 {
			sim.Put(c, i%3, fmt.Sprint("key", i), i)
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

// slowOwner has an owner with a slow disk make a causal write right after a plain one.
func slowOwner(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		c.SlowDisk(1, 50*time.Millisecond)
		_, err := c.Node(1).Put(ctx, "k", check.Value("k", 1, 80))
		require.NoError(c.T, err)
		_, err = c.Node(1).Put(ctx, "k", check.Value("k", 2, 80), kvstore.Replaces(kvstore.Version{}))
		require.NoError(c.T, err)
		c.SlowDisk(1, 0)
		return c.Violations()
	})
}

// frozen has one node stand still for a moment while others read.
func frozen(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.Put(c, 0, "k", 1)
		start := c.Now()
		c.Freeze(int(seed%2+1), 900*time.Millisecond)
		for c.Now() < start+800*time.Millisecond {
			_, _ = c.Node(0).Get(ctx, "k")
			time.Sleep(10 * time.Millisecond)
		}
		return check.Liveness(c.History(), check.Expected{Phases: []check.Phase{
			{Name: "one node frozen", From: start, To: c.Now(), Success: 1, Within: 300 * time.Millisecond, Quantile: 1}}})
	})
}

// counterReuse has a node that coordinated causal writes lose what was not synced, and
// write again.
func counterReuse(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	set = sim.Also(set, func(o *kvstore.Options) { o.Sync = kvstore.SyncNever })
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		blind := func(id int) {
			_, err := c.Node(1).Put(ctx, "k", check.Value("k", id, 80), kvstore.Replaces(kvstore.Version{}))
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

// fullDisk has the volume of an owner full while values are put causally, and then
// those of two while a batch is applied.
func fullDisk(t *testing.T, seed uint64, set func(*kvstore.Options)) (found []check.Violation) {
	var one, two sim.SickDisk
	configure := func(i int, o *kvstore.Options) {
		o.MaxRequest = time.Second
		one.Disk(1)(i, o)
		two.Disk(2)(i, o)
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
			_, _ = c.Node(1).Put(ctx, "k", check.Value("k", id, 80), kvstore.Replaces(kvstore.Version{}))
			time.Sleep(100 * time.Millisecond)
		}
		found = check.Liveness(c.History(), check.Expected{Phases: []check.Phase{{Name: "one volume full", From: start, To: c.Now(), Success: 1}}})
		one.Full.Store(true)
		two.Full.Store(true)
		var b kvstore.Batch
		b.Put("a", check.Value("a", 1, 80))
		b.Put("b", check.Value("b", 1, 80))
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
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		for id := range kvstore.MaxSiblings + 20 {
			_, _ = c.Node(id%3).Put(ctx, "k", check.Value("k", id, 80), kvstore.Replaces(kvstore.Version{}))
		}
		it, err := c.Node(0).Get(ctx, "k")
		require.NoError(c.T, err)
		return check.Liveness(nil, check.Expected{Peaks: []check.Peak{{Name: "siblings", Value: int64(len(it.Siblings())), Most: kvstore.MaxSiblings}}})
	})
}

// sessions are short ones at level One, through any node, of clients whose clocks
// differ from those of others.
func sessions(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Loss: 0.05}, set, func(c *kvtest.Cluster) []check.Violation {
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
						_, _ = node.Put(ctx, key, check.Value(key, client<<20|i, 60), kvstore.One)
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
		return check.Sessions(c.History())
	})
}

// clockJump has the clock of one node jump far ahead for a moment. The others go on
// writing, whatever that one wrote.
func clockJump(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		sim.Put(c, 0, "k", 0)
		c.Skew(2, time.Duration(1+seed)*10*time.Second)
		_, _ = c.Node(2).Put(ctx, "k", check.Value("k", 1, 80))
		start := c.Now()
		for id := 2; id < 10; id++ {
			_, _ = c.Node(id%2).Put(ctx, "k", check.Value("k", id, 80))
		}
		return check.Liveness(c.History(), check.Expected{Phases: []check.Phase{{Name: "one clock ahead", From: start, To: c.Now(), Success: 1}}})
	})
}

// wrongClock has a client call a node whose clock is wrong, and that knows it.
func wrongClock(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		c.Skew(2, time.Duration(1+seed)*10*time.Second)
		time.Sleep(sim.NoticeClock)
		start := c.Now()
		for id := range 10 {
			_, _ = c.Node(2).Put(ctx, "k", check.Value("k", id, 80))
			_, _ = c.Node(2).Get(ctx, "k")
		}
		return check.Liveness(c.History(), check.Expected{Phases: []check.Phase{{Name: "one clock wrong", From: start, To: c.Now(), Success: 1}}})
	})
}

// clocksPutRight has clients call a cluster whose clocks were all ahead and are put right.
func clocksPutRight(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Stopped: true}, set, func(c *kvtest.Cluster) []check.Violation {
		begin(c, time.Duration(1+seed)*10*time.Second)
		sim.Put(c, 0, "k", 0)
		for i := range 3 {
			c.Skew(i, 0)
		}
		start := c.Now()
		for id := range 10 {
			_, _ = c.Node(id%3).Put(ctx, "k", check.Value("k", 1+id, 80))
			_, _ = c.Node(id%3).Get(ctx, "k")
		}
		return check.Liveness(c.History(), check.Expected{Phases: []check.Phase{{Name: "clocks put right", From: start, To: c.Now(), Success: 1}}})
	})
}

// clockBack has a node that is alone lose power, and come back with its clock set
// back a little.
func clockBack(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Nodes: 1}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		sim.Put(c, 0, "k", 1)
		require.NoError(c.T, probe.Compact(c.Node(0).DB())) // no longer in memory
		c.Crash(0)
		c.Skew(0, -time.Duration(100+seed%400)*time.Millisecond)
		c.Restart(0)
		c.Ready()
		sim.Put(c, 0, "k", 2)
		return c.Violations()
	})
}

// expiring reads values around the end of their time.
func expiring(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) (found []check.Violation) {
		c.Ready()
		_, err := c.Node(0).Put(ctx, "k", check.Value("k", 1, 80), kvstore.TTL(time.Second))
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
	return sim.Play(t, seed, kvtest.Options{Stopped: true, Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		draw := rand.New(rand.NewPCG(seed, 7))
		for i := range 4 {
			c.Restart(i)
		}
		for i := range 200 {
			key := fmt.Sprint("key", i)
			_, _ = c.Node(i%4).Put(ctx, key, check.Value(key, i, 80))
			time.Sleep(time.Duration(draw.Int64N(int64(10 * time.Millisecond))))
		}
		for i := range 200 {
			_, _ = c.Node(i%4).Get(ctx, fmt.Sprint("key", i))
		}
		return check.Dominance(c.History())
	})
}

// missed has the last of four nodes miss writes, some of which are acknowledged while
// it is back and hints are on their way; those who keep hints restart.
func missed(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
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
						_, _ = c.Node(client%3).Put(ctx, key, check.Value(key, first+i, 80))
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
		return sim.Differences(c, check.Exchanged)
	})
}

// hintOrder has two coordinators write the same keys at the same time, while messages
// overtake each other, for an owner that is away.
func hintOrder(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Nodes: 4, MaxDelay: 50 * time.Millisecond}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 4)
		c.Settle()
		c.Stop(3)
		time.Sleep(20 * time.Second)
		var writes sync.WaitGroup
		for i := range 50 {
			key := fmt.Sprint("key", i)
			for n := range 3 {
				writes.Go(func() { _, _ = c.Node(n).Put(ctx, key, check.Value(key, 3*i+n, 80)) })
			}
		}
		writes.Wait()
		time.Sleep(5 * time.Second)
		c.Restart(3)
		c.Settle()
		time.Sleep(time.Minute)
		return sim.Differences(c, check.Exchanged)
	})
}

// hintLoss has hints lost on their way.
func hintLoss(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Loss: 0.2}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Stop(2)
		for i := range 30 {
			key := fmt.Sprint("key", i)
			for try := 0; ; try++ { // one that fails leaves no hint
				if _, err := c.Node(i%2).Put(ctx, key, check.Value(key, 1000*i+try, 80)); err == nil {
					break
				}
			}
		}
		c.Restart(2)
		c.Settle()
		time.Sleep(5 * time.Minute)
		return sim.Differences(c, check.Exchanged)
	})
}

// hintRace has one coordinator write what does not reach one owner, and a fallback that
// delivers hints of it meanwhile.
func hintRace(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 4)
		c.Settle()
		for i := range 8 {
			sim.Put(c, 0, fmt.Sprint("key", i), i)
		}
		c.Cut(0, 3)
		for i := range 30 { // until it is noticed
			sim.Put(c, 0, fmt.Sprint("key", i%8), 10+i)
			time.Sleep(time.Second)
		}
		c.SlowDisk(3, 50*time.Millisecond) // it answers when there are more
		var writes sync.WaitGroup
		for i := range 1000 {
			key := fmt.Sprint("key", i%8)
			writes.Go(func() { _, _ = c.Node(0).Put(ctx, key, check.Value(key, 100+i, 80)) })
			time.Sleep(time.Millisecond)
		}
		writes.Wait()
		c.SlowDisk(3, 0)
		c.Heal()
		c.Settle()
		time.Sleep(time.Minute)
		return sim.Differences(c, check.Exchanged)
	})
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

// behind has a node miss writes.
func behind(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		missWrites(c, 3, 50)
		time.Sleep(2 * time.Minute)
		return sim.Differences(c, check.Exchanged)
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

// awhileAway has a node away while keys are deleted; the others compact. In the end
// what was deleted is gone everywhere.
func awhileAway(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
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
		sim.Tombstones(c)
		return append(sim.Differences(c, check.Purged), c.Violations()...)
	})
}

// lateHint has a hint kept, by a node that is no owner and is away, until what it is
// about was deleted and forgotten.
func lateHint(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.Play(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 4)
		c.Settle()
		key := sim.KeyOf(c.Node(0).DB(), "n0", "n1", "n2")
		owner := 1 + int(seed%2)
		c.Crash(owner)
		time.Sleep(20 * time.Second)
		sim.Put(c, 0, key, 1)
		time.Sleep(30 * time.Second)
		require.NotZero(c.T, c.Node(3).DB().Metrics().PendingHints)
		c.Stop(3)
		c.Restart(owner)
		time.Sleep(time.Minute) // exchanges bring it
		require.NoError(c.T, c.Node(0).Delete(ctx, key, kvstore.All))
		time.Sleep(sim.TwoRounds + 30*time.Second)
		require.Zero(c.T, sim.Tombstones(c))
		c.Restart(3)
		c.Settle()
		sim.AwaitHints(c, time.Minute)
		return c.Violations()
	})
}
