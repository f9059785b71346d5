package topology

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

func expecting(t testing.TB, seed uint64, expect int) *sim {
	s := newSim(t, seed)
	s.terms = Terms{Expect: expect, Partitions: 16, N: 3}
	return s
}

func (s *sim) pass(d time.Duration) { s.run(d, func() bool { return false }) }

// foundingStorm has 3 to 5 seeds and one other node found a cluster while messages are lost,
// nodes crash and the network splits. Whoever is first to learn the epoch is cut off before
// it can tell, so that the others have only their votes to go by.
func foundingStorm(t testing.TB, seed uint64, forget bool) *sim {
	n := 3 + int(seed%3)
	s := expecting(t, seed, n/2+1+int(seed/3%2))
	s.loss, s.crash, s.forget = 0.1, 0.0005, forget
	var seeds []string
	for i := range n {
		seeds = append(seeds, fmt.Sprintf("n%d:1", i))
	}
	for _, i := range s.rng.Perm(n + 1) {
		s.add(fmt.Sprint("n", i), seeds...)
		s.pass(time.Duration(s.rng.IntN(300)) * time.Millisecond)
	}
	split := func(apart func(*simNode) bool) {
		side := map[*simNode]bool{}
		for _, a := range s.nodes {
			side[a], a.cut = apart(a), map[string]bool{}
		}
		for _, a := range s.nodes {
			for _, b := range s.nodes {
				a.cut[b.self.ID] = side[a] != side[b]
			}
		}
	}
	for i := 0; i < 5 && len(s.agreed) == 0; i++ {
		split(func(*simNode) bool { return s.rng.IntN(4) == 0 })
		s.run(time.Duration(s.rng.IntN(9000))*time.Millisecond, func() bool { return len(s.agreed) > 0 })
	}
	split(func(a *simNode) bool { return len(a.chain) > 0 })
	for _, a := range s.nodes {
		a.stop()
	}
	s.pass(12 * time.Second)
	split(func(*simNode) bool { return false })
	return s
}

func TestFoundingStorm(t *testing.T) {
	for seed := range effort.ChooseByLevel[uint64](12, 200, 600) {
		s := foundingStorm(t, seed, false)
		require.True(t, s.settle(), "seed %d", seed)
		s.check()
		require.GreaterOrEqual(t, len(s.agreed[1].Members), s.terms.Expect, "seed %d", seed)
	}
}

// TestFoundingStormFinds: the storm makes two clusters of nodes that forget their votes.
func TestFoundingStormFinds(t *testing.T) {
	for seed := range uint64(24) {
		if foundingStorm(t, seed, true).split {
			return
		}
	}
	t.Fatal("the bug was not found")
}

// TestFoundingWaits: nodes a and b expect three, and nothing here makes a third.
func TestFoundingWaits(t *testing.T) {
	seeds := []string{"a:1", "b:1", "c:1"}
	for why, third := range map[string]func(s *sim){
		"2 of the 3":   func(s *sim) { s.add("no seed", seeds...) },
		"name only 2":  func(s *sim) { s.byAddr["c:1"] = s.nodes[1] },
		"N:2":          func(s *sim) { s.terms.N = 2; s.add("c", seeds...) },
		"Expect:2":     func(s *sim) { s.terms.Expect = 2; s.add("c", seeds...) },
		"no Expect":    func(s *sim) { s.terms.Expect = 0; s.add("c", seeds...) },
		`are both "b"`: func(s *sim) { c := s.add("c", seeds...); c.self.ID = "b"; c.start() },
		"advertise":    func(s *sim) { c := s.add("c", seeds...); c.self.Addr = "nowhere:1"; c.start() },
		"at least 4": func(s *sim) {
			s.add("c", seeds...)
			s.nodes[0].seeds = append([]string{"d:1", "e:1", "f:1"}, seeds...)
		},
		"proxies": func(s *sim) {
			s.add("c", seeds...)
			for _, n := range s.nodes {
				n.self.Weight = 0
				n.start()
			}
		},
	} {
		s := expecting(t, 1, 3)
		a := s.add("a", seeds...)
		s.add("b", seeds...)
		third(s)
		s.pass(15 * time.Second)
		require.Empty(t, s.agreed, why)
		require.ErrorContains(t, a.agent.Waiting(), why)
	}
}

// TestFoundingInterrupted: a founder loses its disk, or moves, after the first vote for a value.
func TestFoundingInterrupted(t *testing.T) {
	for seed := range uint64(12) {
		s, seeds := expecting(t, seed, 3), []string{"a:1", "b:1", "c:1"}
		for _, id := range []string{"a", "b", "c"} {
			s.add(id, seeds...)
		}
		require.True(t, s.run(time.Minute, func() bool { return s.nodes[0].agent.acceptor.value != nil }))
		if n := s.nodes[seed%3]; seed%2 == 0 {
			s.lose(n).seeds = seeds
		} else {
			delete(s.byAddr, n.self.Addr)
			n.self.Addr, seeds[seed%3], s.byAddr["new:1"] = "new:1", "new:1", n
			n.stop()
		}
		require.True(t, s.settle(), "seed %d", seed)
		s.check()
	}
}
