package nodetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// mostSeeds is how many seeds may pass before a seeded bug is found.
const mostSeeds = 200

// A scenario makes a history with a seed, and judges it. set changes the options of
// the nodes, and may be nil.
type scenario func(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation

// A seededBug is a defence switched off, or a setting that promises less.
type seededBug struct {
	name string
	find scenario
	// off are the defences that are off, but for those that back up the first: these
	// are off as well when nothing may be found.
	off     string
	backups []string
	set     func(*kvstore.Options)
	rule    string // is broken
	seed    uint64 // by this seed, that is known
}

func seededBugs() []seededBug {
	hintsAlone := []string{"Exchange", "Rounds", "WriteBack"}
	roundsAlone := []string{"Exchange", "Hints"}
	return []seededBug{
		{name: "reads do not write back", find: storm, off: "WriteBack", rule: "K2", seed: 1},
		{name: "reads of a key with one writer do not write back", find: oneWriter, off: "WriteBack", rule: "K4", seed: 5},
		{name: "reads do not wait for the write-back", find: halfWritten, off: "WaitBack", backups: []string{"Exchange", "Rounds"}, rule: "K2", seed: 1},
		{name: "reads repair no more than they wait for", find: staleOwner, off: "ReadRepair", backups: []string{"Hints", "Exchange", "Rounds"}, rule: "K5", seed: 1},
		{name: "digests that differ do not count", find: storm, off: "Digests", rule: "K2", seed: 1},
		{name: "slow owners are waited for", find: frozen, off: "SpareReads", rule: "K8", seed: 1},
		{name: "superseded writes are acknowledged", find: storm, off: "Restamp", rule: "K2", seed: 51},
		{name: "failed writes left nothing", find: storm, off: "Outcomes", rule: "K7", seed: 1},
		{name: "reads at One", find: storm, set: func(o *kvstore.Options) { o.Read = kvstore.One }, rule: "K2", seed: 1},
		{name: "writes at One", find: storm, set: func(o *kvstore.Options) { o.Write = kvstore.One }, rule: "K2", seed: 1},
		{name: "acknowledged before the sync", find: blackout, set: func(o *kvstore.Options) { o.Sync = kvstore.SyncNever }, rule: "K1", seed: 1},
		{name: "actors live on", find: counterReuse, off: "FreshActors", backups: []string{"DoubtUnsynced"}, rule: "K1", seed: 1},
		{name: "one actor for plain and causal writes", find: slowOwner, off: "CausalActors", rule: "K1", seed: 1},
		{name: "causal writes do not take turns", find: causalShort, off: "KeyLocks", rule: "K1", seed: 4},
		{name: "causal writes are sent though they are not stored", find: fullDisk, off: "SyncFirst", rule: "K1", seed: 1},
		{name: "a refusal ends a causal write", find: fullDisk, off: "NextOwner", rule: "K8", seed: 1},
		{name: "causal writes supersede what they have not seen", find: causalShort, off: "KeepUnseen", rule: "K1", seed: 1},
		{name: "any number of siblings", find: blindWriters, off: "SiblingLimit", rule: "K8", seed: 1},
		{name: "reads do not heed sessions", find: sessions, off: "Sessions", rule: "K3", seed: 1},
		{name: "writes do not heed sessions", find: sessions, off: "SessionFloor", rule: "K3", seed: 2},
		{name: "any stamp is taken", find: clockJump, off: "FutureStamps", backups: []string{"SharedTime"}, rule: "K8", seed: 1},
		{name: "a node with a wrong clock is left alone", find: wrongClock, off: "HandOver", rule: "K8", seed: 1},
		{name: "stamps follow the own clock", find: clocksPutRight, off: "SharedTime", rule: "K8", seed: 1},
		{name: "stamps begin anew at a start", find: clockBack, off: "Ceiling", backups: []string{"Restamp"}, rule: "K2", seed: 1},
		{name: "values do not expire", find: expiring, off: "TTL", rule: "K6", seed: 1},
		{name: "a batch has one answer", find: fullDisk, off: "BatchStatus", rule: "K7", seed: 1},
		{name: "data is taken while members join", find: joining, off: "Fence", rule: "K2", seed: 1},
		{name: "no hints", find: missed, off: "Hints", backups: hintsAlone, rule: "K5", seed: 5},
		{name: "hints replace each other", find: hintOrder, off: "HintJoin", backups: hintsAlone, rule: "K5", seed: 1},
		{name: "hints are forgotten over a restart", find: missed, off: "HintLoad", backups: hintsAlone, rule: "K5", seed: 5},
		{name: "what came meanwhile counts as delivered", find: hintRace, off: "HintStamps", backups: hintsAlone, rule: "K5", seed: 3},
		{name: "hints that failed count as delivered", find: hintLoss, off: "HintAck", backups: hintsAlone, rule: "K5", seed: 2},
		{name: "hints do not yield to clients' writes", find: stormOfRetries, off: "HintYield", rule: "K8", seed: 1},
		{name: "what nobody waits for is done", find: queued, off: "Expiry", rule: "K8", seed: 1},
		{name: "no exchange", find: behind, off: "Exchange", backups: []string{"Hints", "Rounds"}, rule: "K5", seed: 1},
		{name: "needs are met by comparisons of what was before", find: missedLately, off: "NeedCut", rule: "K5", seed: 1},
		{name: "no rounds", find: awhileAway, off: "Rounds", rule: "K5", seed: 1},
		{name: "rounds without those who are away", find: awhileAway, off: "AllOwners", backups: []string{"Exchange", "Hints", "OldCopy"}, rule: "K1", seed: 2},
		{name: "rounds without a merge", find: awhileAway, off: "Merge", backups: roundsAlone, rule: "K1", seed: 1},
		{name: "deletes are forgotten at once", find: awhileAway, off: "Purge", backups: []string{"Hints"}, rule: "K1", seed: 1},
		{name: "what comes late is taken", find: lateHint, off: "Promise", rule: "K1", seed: 1},
		{name: "counted hints without room", find: sloppyApart, off: "CountedRoom", set: func(o *kvstore.Options) { o.HintBytes = 600 }, rule: "K1", seed: 1},
		{name: "rounds do not heed counted hints", find: sloppyApart, off: "HintFloor", rule: "K1", seed: 1},
		{name: "what was not synced counts after a power cut", find: lapse, off: "DoubtUnsynced", backups: []string{"Hints", "Exchange", "Rounds"}, rule: "K2", seed: 1},
		{name: "a node with an empty disk counts at once", find: lostDisk, off: "Replacement", backups: []string{"Hints", "Exchange", "Rounds"}, rule: "K2", seed: 1},
		{name: "who took another's place takes writes at once", find: followedAlive, off: "RefuseWrites", rule: "K2", seed: 1},
		{name: "two take places of one partition at once", find: followedTwice, off: "OneReplacement", rule: "K2", seed: 1},
		{name: "a causal write brings back what it had read", find: forgotten, off: "Late", rule: "K1", seed: 1},
		{name: "a change brings back what it had read", find: forgottenRead, off: "ForgottenBase", rule: "K1", seed: 1},
		{name: "writes do without the new owners", find: amongSeven(writtenAfterPull), off: "JointWrites", backups: roundsAlone, rule: "K1", seed: 1},
		{name: "reads do without the new owners", find: withVotingProxies(amongSeven(readAfterCommit)), off: "JointReads", rule: "K2", seed: 1},
		{name: "write-backs do without the new owners", find: amongSeven(seenAfterPull), off: "JointWriteBack", backups: roundsAlone, rule: "K2", seed: 1},
		{name: "reads do without the old owners", find: amongSeven(readBeforePull), off: "OldOwners", rule: "K2", seed: 1},
		{name: "requests of before a move are served", find: amongSeven(writtenInOldEpoch), off: "MoveFence", rule: "K1", seed: 1},
		{name: "a move copies from one old owner", find: amongSeven(missedPutsMove), off: "PullAll", backups: roundsAlone, rule: "K1", seed: 1},
		{name: "a move leaves deletes behind", find: amongSeven(missedDeletesMove), off: "PullDeletes", backups: roundsAlone, rule: "K1", seed: 1},
		{name: "what a new owner lost is not copied again", find: amongSeven(lostAfterPull), off: "PullAgain", rule: "K1", seed: 1},
		{name: "owners that stay copy nothing", find: amongSeven(missedPutsStay), off: "PullStayers", backups: roundsAlone, rule: "K1", seed: 1},
		{name: "a move ends before the copies are made", find: amongSeven(latePull), off: "AwaitPulls", rule: "K1", seed: 1},
		{name: "old owners keep what has moved away", find: amongSeven(thereAndBack), off: "DropFirst", rule: "K1", seed: 1},
		{name: "rounds go on during a move", find: amongSeven(roundAfterPull), off: "MovePause", backups: roundsAlone, rule: "K1", seed: 1},
		{name: "new owners coordinate causal writes", find: amongSeven(updatedAtOne), off: "CausalOwners", backups: roundsAlone, rule: "K1", seed: 1},
		{name: "counted hints stay with old owners", find: amongSeven(onlyHinted), off: "Readdress", rule: "K1", seed: 1},
	}
}

// TestSimDefences: with one defence switched off, the scenarios that are survived with
// all of them break the promise that the defence is for, and the checkers notice.
//
// Each bug is looked for with the seed that was known to find it when it was written
// down, then with the others; under KVSTORE_TORTURE=1 with the seeds from 1 on, and
// the number that it takes is printed.
func TestSimDefences(t *testing.T) {
	long(t)
	torture := os.Getenv("KVSTORE_TORTURE") != ""
	var table []string
	for _, b := range seededBugs() {
		t.Run(b.name, func(t *testing.T) {
			for _, backup := range b.backups {
				off(t, backup)
			}
			for i := range mostSeeds + 1 {
				seed := uint64(i)
				switch {
				case i == 0 && torture:
					continue
				case i == 0: // a change elsewhere makes other traces of the seeds
					seed = b.seed
				}
				found := b.withBug(t, seed)
				if v := slices.IndexFunc(found, func(v check.Violation) bool { return v.Rule == b.rule }); v >= 0 {
					t.Logf("seed %d: %v", seed, found[v])
					require.Empty(t, b.find(t, seed, nil), "without the bug")
					table = append(table, fmt.Sprintf("%-52s %s  seed %d", b.name, b.rule, seed))
					return
				}
			}
			t.Errorf("%s holds for %d seeds", b.rule, mostSeeds)
		})
	}
	t.Logf("%d seeded bugs, what they break, and the seed that shows it:\n%s", len(table), strings.Join(table, "\n"))
}

// withBug runs the bug's scenario while the defence is off.
func (b *seededBug) withBug(t *testing.T, seed uint64) []check.Violation {
	if b.off != "" {
		rule := defences.Switch(b.off)
		*rule = false
		defer func() { *rule = true }()
	}
	return b.find(t, seed, b.set)
}

// play runs a scenario on a cluster, and gives what it found.
func play(t *testing.T, seed uint64, o kvtest.Options, set func(*kvstore.Options), scene func(c *kvtest.Cluster) []check.Violation) (found []check.Violation) {
	each := o.Configure
	o.Configure = func(i int, o *kvstore.Options) {
		o.MaxRequest = time.Second
		if each != nil {
			each(i, o)
		}
		if set != nil {
			set(o)
		}
	}
	simulate(t, seed, &o, func(c *kvtest.Cluster) { found = scene(c) })
	return found
}

// also runs set after more.
func also(set, more func(*kvstore.Options)) func(*kvstore.Options) {
	return func(o *kvstore.Options) {
		more(o)
		if set != nil {
			set(o)
		}
	}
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
	return play(t, seed, kvtest.Options{Loss: 0.1}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		w := &crowd{c: c, keys: 3, nodes: []int{0, 1, 2}, think: 5 * time.Millisecond, alone: alone}
		w.start(6)
		defer w.leave()
		c.Storm(5 * time.Second)
		w.leave()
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 3)
		c.Settle()
		var keys []string
		for i := 0; len(keys) < 3; i++ {
			if key := fmt.Sprint("key", i); ownersOf(c, key)[1] == 0 {
				keys = append(keys, key)
				put(c, 1, key, i)
			}
		}
		c.Partition([]int{0})
		for i, key := range keys {
			_, _ = c.Node(0).Put(ctx, key, check.Value(key, 100+i, 80))
		}
		c.Heal()
		c.Settle()
		time.Sleep(redialed)
		c.SlowDisk(1, 20*time.Millisecond)
		c.SlowDisk(2, 20*time.Millisecond)
		for _, key := range keys {
			owners := ownersOf(c, key)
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 3)
		c.Settle()
		for i := range 20 {
			put(c, i%3, fmt.Sprint("key", i), i)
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 3)
		c.Settle()
		put(c, 0, "k", 1)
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
// write again (C3).
func counterReuse(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	set = also(set, func(o *kvstore.Options) { o.Sync = kvstore.SyncNever })
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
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
	var one, two sick
	configure := func(i int, o *kvstore.Options) {
		o.MaxRequest = time.Second
		one.disk(1)(i, o)
		two.disk(2)(i, o)
		if set != nil {
			set(o)
		}
	}
	simulate(t, seed, &kvtest.Options{Configure: configure}, func(c *kvtest.Cluster) {
		waitMembers(c, 3)
		c.Settle()
		start := c.Now()
		for id := range 10 {
			one.full.Store(id > 0 && id < 5)
			_, _ = c.Node(1).Put(ctx, "k", check.Value("k", id, 80), kvstore.Replaces(kvstore.Version{}))
			time.Sleep(100 * time.Millisecond)
		}
		found = check.Liveness(c.History(), check.Expected{Phases: []check.Phase{{Name: "one volume full", From: start, To: c.Now(), Success: 1}}})
		one.full.Store(true)
		two.full.Store(true)
		var b kvstore.Batch
		b.Put("a", check.Value("a", 1, 80))
		b.Put("b", check.Value("b", 1, 80))
		if err := c.Node(0).Apply(ctx, &b); err == nil {
			found = append(found, check.Violation{Rule: "K7", Why: "a batch was acknowledged that one owner has"})
		}
		one.full.Store(false)
		two.full.Store(false)
		found = append(found, c.Violations()...)
	})
	return found
}

// blindWriters write what nobody has seen, and watch how many siblings there are.
func blindWriters(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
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
	return play(t, seed, kvtest.Options{Loss: 0.05}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		waitMembers(c, 3)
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		put(c, 0, "k", 0)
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		c.Skew(2, time.Duration(1+seed)*10*time.Second)
		time.Sleep(noticeClock)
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
	return play(t, seed, kvtest.Options{Stopped: true}, set, func(c *kvtest.Cluster) []check.Violation {
		begin(c, time.Duration(1+seed)*10*time.Second)
		put(c, 0, "k", 0)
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
	return play(t, seed, kvtest.Options{Nodes: 1}, set, func(c *kvtest.Cluster) []check.Violation {
		c.Ready()
		put(c, 0, "k", 1)
		require.NoError(c.T, probe.Compact(c.Node(0).DB())) // no longer in memory
		c.Crash(0)
		c.Skew(0, -time.Duration(100+seed%400)*time.Millisecond)
		c.Restart(0)
		c.Ready()
		put(c, 0, "k", 2)
		return c.Violations()
	})
}

// expiring reads values around the end of their time.
func expiring(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) (found []check.Violation) {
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
	return play(t, seed, kvtest.Options{Stopped: true, Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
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
	return play(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 4)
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
		return apart(c, check.Exchanged)
	})
}

// hintOrder has two coordinators write the same keys at the same time, while messages
// overtake each other, for an owner that is away.
func hintOrder(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return play(t, seed, kvtest.Options{Nodes: 4, MaxDelay: 50 * time.Millisecond}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 4)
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
		return apart(c, check.Exchanged)
	})
}

// hintLoss has hints lost on their way.
func hintLoss(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return play(t, seed, kvtest.Options{Loss: 0.2}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 3)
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
		return apart(c, check.Exchanged)
	})
}

// hintRace has one coordinator write what does not reach one owner, and a fallback that
// delivers hints of it meanwhile.
func hintRace(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return play(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 4)
		c.Settle()
		for i := range 8 {
			put(c, 0, fmt.Sprint("key", i), i)
		}
		c.Cut(0, 3)
		for i := range 30 { // until it is noticed
			put(c, 0, fmt.Sprint("key", i%8), 10+i)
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
		return apart(c, check.Exchanged)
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		missWrites(c, 3, 50)
		time.Sleep(2 * time.Minute)
		return apart(c, check.Exchanged)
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
	return play(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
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
		time.Sleep(twoRounds)
		tombstones(c)
		return append(apart(c, check.Purged), c.Violations()...)
	})
}

// lateHint has a hint kept, by a node that is no owner and is away, until what it is
// about was deleted and forgotten.
func lateHint(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return play(t, seed, kvtest.Options{Nodes: 4}, set, func(c *kvtest.Cluster) []check.Violation {
		waitMembers(c, 4)
		c.Settle()
		key := keyOf(c.Node(0).DB(), "n0", "n1", "n2")
		owner := 1 + int(seed%2)
		c.Crash(owner)
		time.Sleep(20 * time.Second)
		put(c, 0, key, 1)
		time.Sleep(30 * time.Second)
		require.NotZero(c.T, c.Node(3).DB().Metrics().PendingHints)
		c.Stop(3)
		c.Restart(owner)
		time.Sleep(time.Minute) // exchanges bring it
		require.NoError(c.T, c.Node(0).Delete(ctx, key, kvstore.All))
		time.Sleep(twoRounds + 30*time.Second)
		require.Zero(c.T, tombstones(c))
		c.Restart(3)
		c.Settle()
		waitHints(c, time.Minute)
		return c.Violations()
	})
}
