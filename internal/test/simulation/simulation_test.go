//go:build system || invariants

package simulation

import (
	"context"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// TestSimEverything keeps the manual's promises in whatever world a seed draws. Under
// KVTEST_SIZE=torture its 20 seeds become 2,000.
//
//	go test -tags=system ./internal/test/simulation -run TestSimEverything -kvtest.seeds 2000
func TestSimEverything(t *testing.T) {
	done := map[string]int{}
	kvtest.Seeds(t, effort.ChooseByLevel(10, 20, 20), func(t *testing.T, seed uint64) {
		simulate(t, seed, everything(seed), func(s *sim) {
			s.count(done)
			if found := s.judge(); len(found) > 0 {
				s.T.Errorf("%v\n\n%s", s.world, s.report(found))
			}
		})
	})
	t.Log(done)
	if done["seeds"] < 200 {
		return
	}
	for _, c := range slices.Concat(calls, siblingCalls) {
		require.Positive(t, done[c.name], "no call %q has succeeded", c.name)
	}
	for _, f := range slices.Concat(faults, wideFaults) {
		require.Positive(t, done[f.name], "no fault %q has happened", f.name)
	}
	require.Less(t, done["failed"], done["calls"]/3, "too many calls have failed for the rest to prove much")
}

// TestSimBallotsThatLose keeps to a corner that TestSimEverything seldom draws: counters and sets that are changed at One
// beside ballots which keep preempting each other.
func TestSimBallotsThatLose(t *testing.T) {
	effort.SkipInQuickRun(t)
	mixes := [][]string{
		{"count"},
		{"count", "read counter", "touch counter"},
		{"count", "drain counter"},
		{"add element", "remove element", "read set", "touch set"},
	}
	kvtest.Seeds(t, len(mixes), func(t *testing.T, seed uint64) {
		round, mix := seed/uint64(len(mixes)), mixes[seed%uint64(len(mixes))]
		simulate(t, seed, withSteps(preempting(kvstore.One, mix...), round), func(s *sim) {
			if found := s.judge(); len(found) > 0 {
				s.T.Errorf("%v\n\n%s", s.world, s.report(found))
			}
		})
	})
}

// everything draws the world of a seed from all there are.
func everything(seed uint64) func(dice) world {
	return withSteps(archived(widened(drawWorld, seed), seed, 3), seed)
}

// A sim is the run of one seed.
type sim struct {
	*kvtest.Cluster
	world
	dice   dice // of the scenario's goroutine
	client kvstore.Store
	epoch  time.Time

	// lostUnsynced says that a node has crashed under an asynchronous policy, and lostWrites that it may have had the
	// last copy of a write.
	lostUnsynced, lostWrites bool
	// stuck says that the cluster has not healed.
	stuck bool
	// checkpoints are the goroutines of the fault "backups".
	checkpoints sync.WaitGroup

	mu    sync.Mutex // guards what follows, and the keys' histories
	keys  []*key
	slots map[kind][]*key // the keys in use, the hottest first
	harms []*harm
	made  int // calls so far
	found []violation
}

const (
	acts         = 4
	callsOfAct   = 130
	keysOfKind   = 16
	longestAct   = 4 * time.Second
	longestPause = 3 * time.Second // between acts
)

// simulate plays the acts of a seed, heals everything, reads all keys and calls end.
func simulate(t *testing.T, seed uint64, draw func(dice) world, end func(*sim)) {
	effort.SkipInRaceRun(t)
	s := &sim{dice: dice{rand.New(rand.NewPCG(seed, 0))}, slots: map[kind][]*key{}}
	s.world = draw(s.dice)
	defer worst.Enable(s.pushed...)()
	defer invariants.StartRecordingFacts()()
	kvtest.Run(t, seed, s.options(), func(c *kvtest.Cluster) {
		s.Cluster, s.epoch = c, time.Now().Add(-c.Now())
		s.awaitWhole()
		if s.clients {
			s.client = c.Client(nil)
		}
		for _, k := range s.kinds {
			for range keysOfKind {
				s.slots[k] = append(s.slots[k], s.newKey(k, s.dice))
			}
		}
		for range acts {
			s.play(s.drawAct())
			s.afterAct()
		}
		s.mendAll()
		s.awaitWhole()
		if s.stream != nil && !s.stuck {
			s.playStream()
		}
		if !s.stuck {
			s.readAll()
		}
		if s.archive != nil && !s.stuck {
			s.readArchive()
		}
		end(s)
	})
}

// An act is a stretch of a seed with a subset of its calls, levels and faults. Its keys are those of
// the other acts, so that one kind of load meets what another has left.
type act struct {
	calls   []call
	levels  []kvstore.Consistency
	faults  []fault
	callers int
	think   time.Duration // at most, between two calls of a caller
	keys    int           // of each kind
	life    int           // of a key, in calls: the first calls of a key meet other states than later ones
	ttls    []time.Duration
	herd    int // readers that come at once, as some call begins
	// impatient says that calls give up after a few round trips, so that lost messages hold no caller for long.
	impatient bool
	length    int // in calls
	burst     int // calls that begin then, without waiting for each other
}

func (s *sim) drawAct() *act {
	d := s.dice
	a := &act{
		calls: oneOf(d, s.calls, someOf(d, s.calls)), levels: someOf(d, s.levels), callers: 3 + d.IntN(5), length: callsOfAct,
		think: oneOf[time.Duration](d, 2, 10, 30, 100) * time.Millisecond, keys: oneOf(d, 1, 1, 2, 3, keysOfKind, keysOfKind),
		life: oneOf(d, 4, 16, math.MaxInt, math.MaxInt), ttls: someOf(d, []time.Duration{0, 0, briefTTL, longTTL}),
	}
	if len(s.faults) > 0 {
		a.faults = someOf(d, s.faults)
	}
	if d.oneIn(10) {
		a.herd, a.keys, a.life = 100+d.IntN(300), 1, math.MaxInt
	}
	if s.hotKeys {
		a.levels, a.impatient = s.levels, d.oneIn(2)
		a.keys = min(a.keys, 3)
	}
	// The judges of counters and sets bear more calls at once. Each change carries all earlier ones, and would
	// bring back one that was lost. So these keys are given up after a few calls.
	if s.hotKeys && s.kinds[0] != register {
		a.callers, a.length = 3*a.callers, 2*a.length
		a.keys, a.life = oneOf(d, a.keys, 6), oneOf(d, 1, 2, a.life)
	}
	if s.bursts && d.oneIn(2) {
		a.burst = 10 + d.IntN(60)
	}
	return a
}

// play lets the callers of an act call, among its faults. Some faults outlast it, and some begin
// before its first call.
func (s *sim) play(a *act) {
	if s.dice.oneIn(2) {
		pause := time.NewTimer(s.dice.upTo(longestPause))
		s.storm(a.faults, pause.C)
	}
	lasts := longestAct
	if s.hotKeys {
		lasts *= 3
	}
	ctx, cancel := context.WithTimeout(context.Background(), lasts)
	defer cancel()
	defer s.beginLoad()()
	var callers sync.WaitGroup
	enough := s.made + a.length + a.herd + a.burst
	stampede, stampedeAt := make(chan struct{}), s.made+s.dice.IntN(callsOfAct/2)
	release := sync.OnceFunc(func() { close(stampede) })
	for range a.callers {
		c := s.newCaller(a, s.dice)
		callers.Go(func() {
			for time.Sleep(c.upTo(a.think)); ctx.Err() == nil && s.madeSoFar() < enough; time.Sleep(c.upTo(a.think)) {
				if s.madeSoFar() >= stampedeAt {
					release()
				}
				c.make(oneOf(c.dice, a.calls...))
			}
			release()
		})
	}
	for range a.herd {
		c := s.newCaller(a, s.dice)
		callers.Go(func() {
			<-stampede
			time.Sleep(c.upTo(3 * s.roundTrip()))
			c.make(call{name: "herd", on: a.calls[0].on, do: read})
		})
	}
	if a.burst > 0 {
		d := s.dice.fork()
		callers.Go(func() {
			<-stampede
			s.burst(a, d)
		})
	}
	over := make(chan time.Time)
	go func() {
		callers.Wait()
		close(over)
	}()
	s.storm(a.faults, over)
}

func (s *sim) madeSoFar() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.made
}

// whole reports whether the nodes that run are the members, and have all of their data.
func (s *sim) whole() bool {
	running := s.Running()
	return !s.platform.busy() && !slices.ContainsFunc(running, func(n *kvtest.Node) bool {
		place := probe.Store(n.DB()).Place()
		return !probe.Cluster(n.DB()).Ready() || probe.Cluster(n.DB()).IsConfinedToOwnDataCentre() || !place.Settled() || len(place.Members) != len(running) || n.DB().Metrics().Incomplete > 0
	})
}

func (s *sim) awaitWhole() {
	for start := s.Now(); !s.stuck && !s.whole(); time.Sleep(100*time.Millisecond + 13) {
		s.retireLeavers()
		if s.Now()-start > 5*time.Minute {
			s.giveUp("the cluster does not become whole")
		}
	}
	if !s.stuck {
		s.Settle()
	}
}

// giveUp notes that the run has waited in vain, and how the nodes are. The rest of the run is left out.
func (s *sim) giveUp(why string) {
	for _, n := range s.Running() {
		status, _ := n.DB().Status(s.T.Context())
		why += fmt.Sprintf("\n%vhealth: %v\n", status, n.DB().Health(s.T.Context()))
	}
	s.stuck = true
	s.violates(&op{name: "wait", key: &key{name: "none"}, end: s.Now()}, "healing", why+s.story(nil, 0, never))
}

// awaitHints waits until the sloppy writes have reached their owners.
func (s *sim) awaitHints() {
	keeps := func(n *kvtest.Node) bool { return n.DB().Metrics().HintAge > 0 }
	for start := s.Now(); !s.stuck && slices.ContainsFunc(s.Running(), keeps); time.Sleep(100*time.Millisecond + 13) {
		if s.Now()-start > 5*time.Minute {
			s.giveUp("hints are not delivered")
		}
	}
}

const lastRead = "last read"

// readAll reads each key that was called from all its owners.
func (s *sim) readAll() {
	time.Sleep(max(0, s.lastWrongClock()+clockMemory-s.Now()))
	if s.sloppy {
		s.awaitHints()
	}
	for _, k := range s.keys {
		if len(k.ops) == 0 || k.kind == mutex {
			continue
		}
		for start := s.Now(); ; time.Sleep(100 * time.Millisecond) {
			c := s.newCaller(&act{levels: []kvstore.Consistency{kvstore.All}}, s.dice)
			o := c.begin(lastRead, k)
			c.run(o, read)
			if o.saw != nil {
				break
			}
			if s.Now()-start > time.Minute {
				s.violates(o, "durability", "the key cannot be read after everything was healed")
				break
			}
		}
	}
}

// count adds up the calls that succeeded and the faults, by name.
func (s *sim) count(done map[string]int) {
	done["seeds"]++
	if s.archive != nil {
		done["restored states"] += s.archive.states
		done["refused times"] += s.archive.refused
	}
	for _, k := range s.keys {
		for _, o := range k.ops {
			done["calls"]++
			if o.err == nil {
				done[o.name]++
			} else {
				done["failed"]++
			}
		}
	}
	for _, h := range s.harms {
		done[h.name]++
	}
}

// report tells the first violation of each promise, with what happened around it.
func (s *sim) report(found []violation) (text string) {
	first, count := map[string]violation{}, map[string]int{}
	for _, v := range found {
		if count[v.promise] == 0 || v.op.end < first[v.promise].op.end {
			first[v.promise] = v
		}
		count[v.promise]++
	}
	for _, promise := range slices.Sorted(maps.Keys(first)) {
		v := first[promise]
		text += fmt.Sprintf("BROKEN %s (%d times), key %s: %s\n%v\n\n%s\n\n", promise, count[promise], v.op.key.name, v.why, v.op, s.story(v.op.key, v.op.start, v.op.end))
	}
	return text
}
