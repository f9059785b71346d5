//go:build system || invariants

package defaults

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// repository is the root of the store's module, seen from this package.
const repository = "../../../.."

func TestMain(m *testing.M) { sim.Main(m) }

const (
	// A seed plays its rounds in waves. The rounds of a wave run at the same time, and share its faults.
	wavesPerSeed, roundsPerWave = 3, 4
	// seedsForAllPairs is the number of seeds from which every pair of calls must have met.
	seedsForAllPairs = 2000
)

// TestSimDefaults checks that the calls on one key take effect in one order, whichever ways they come by.
func TestSimDefaults(t *testing.T) {
	met, seeds, seedsUntilLastMeeting := meetings{}, 0, 0
	suspensions := 0
	sim.ManySeeds(t, 20, func(t *testing.T, seed uint64) {
		d := newDice(seed)
		w := withSuspension(newWorld(d), seed)
		sim.Run(t, seed, w.options(), func(c *kvtest.Cluster) {
			s := &simulation{Cluster: c, world: w, dice: d}
			s.run()
			known := len(met)
			for _, r := range s.rounds {
				s.judge(r)
				met.add(&r.history)
			}
			seeds++
			if w.suspension > 0 {
				suspensions++
			}
			if len(met) > known {
				seedsUntilLastMeeting = seeds
			}
		})
	})
	const mostListed = 20
	pairs, possible := met.missing()
	t.Logf("%d seeds, %d calls; of their %d pairs, %d have never met", seeds, len(table), possible, len(pairs))
	t.Logf("%d seeds have suspended a node", suspensions)
	switch {
	case len(pairs) == 0:
		t.Logf("the last pair has met after %d seeds", seedsUntilLastMeeting)
	case seeds >= seedsForAllPairs:
		t.Errorf("every pair of calls must have met after %d seeds, but these have not:\n%s", seedsForAllPairs, strings.Join(pairs, "\n"))
	case seeds > 1:
		t.Logf("the first of those:\n%s", strings.Join(pairs[:min(len(pairs), mostListed)], "\n"))
	}
}

// A simulation is the run of one seed.
type simulation struct {
	*kvtest.Cluster
	world
	dice       dice
	epoch      time.Time              // when the cluster began
	hosts      []atomic.Pointer[host] // the latest of each node
	client     *client.Client
	rounds     []*round
	story      []event        // of the faults
	background sync.WaitGroup // what faults leave running
}

func (s *simulation) run() {
	s.epoch = time.Now().Add(-s.Now())
	for node := range s.nodes {
		s.Skew(node, s.dice.upTo(2*s.skew)-s.skew)
	}
	if s.suspension > 0 {
		s.setAllClocks(-s.suspension / 2)
	}
	s.Settle()
	s.hosts = make([]atomic.Pointer[host], s.nodes)
	for node := range s.hosts {
		s.hosts[node].Store(newHost(s.Node(node)))
	}
	defer s.closeHosts()
	s.client = s.Client(nil, 0)
	for wave := range uint64(wavesPerSeed) {
		s.playWave((s.Seed*wavesPerSeed+wave)*roundsPerWave, s.suspension > 0 && wave == suspendedWave)
	}
	if s.nodes == 3 && s.faults != nil {
		s.playLostBallot()
	}
	s.Settle()
	s.inEach(s.rounds, func(r *round, d dice) {
		r.favourite, r.patience = anyNode, 10*time.Second
		r.newCaller(d).call(named("DB.Get Strong"))
	}).Wait()
}

// playWave plays the rounds from the n-th of all seeds on, and reads their keys when its faults have ended.
func (s *simulation) playWave(n uint64, suspends bool) {
	var wave []*round
	for i := range uint64(roundsPerWave) {
		for _, cast := range castsOf(n + i) {
			wave = append(wave, s.newRound(cast))
		}
	}
	s.inEach(wave, (*round).prepare).Wait()
	playing := s.inEach(wave, (*round).play)
	if suspends {
		s.suspend()
	}
	if s.faults != nil {
		s.strike()
	}
	playing.Wait()
	// Without a wait, the next wave meets what the faults have left.
	if s.faults != nil && !s.dice.oneIn(3) {
		s.Settle()
	}
	read := named("DB.Get")
	if s.faults != nil && s.dice.oneIn(3) {
		time.Sleep(settlingTime)
		read = named("DB.Get Strong")
	}
	s.inEach(wave, func(r *round, d dice) { r.newCaller(d).call(read) }).Wait()
}

// inEach starts some work in each of the rounds.
func (s *simulation) inEach(rounds []*round, work func(*round, dice)) *sync.WaitGroup {
	var all sync.WaitGroup
	for _, r := range rounds {
		d := s.dice.fork()
		all.Go(func() { work(r, d) })
	}
	return &all
}

// boot starts a node again, with its servers.
func (s *simulation) boot(node int) {
	s.Restart(node)
	s.hosts[node].Store(newHost(s.Node(node)))
}

func (s *simulation) closeHosts() {
	for node := range s.hosts {
		s.hosts[node].Load().close()
	}
	s.background.Wait()
	synctest.Wait() // The last renewals of locks have noted their results.
}

// judge fails the test if the history of a round has no order.
func (s *simulation) judge(r *round) {
	r.forgetUnheard()
	verdict := r.history.verdict()
	if verdict == "" {
		return
	}
	for _, e := range s.story {
		verdict += fmt.Sprintf("    %.6f %s\n", e.at.Seconds(), e.text)
	}
	s.T.Errorf("%v\nkey %v: %s", s.world, r, verdict)
}
