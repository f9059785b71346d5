//go:build system || invariants

package defaults

import "time"

// A suspended machine's monotonic clock stands still, so its wall clock seems to jump when it resumes. All simulated
// nodes share one monotonic clock. A suspension is therefore a short freeze of one node, and a step of all wall clocks:
// the node resumes with a time that is right, but that its recent readings of the other clocks contradict. Unlike on a
// real machine, its timers fire during the freeze.

// suspendedWave is the wave in which the suspension happens.
const suspendedWave = 1

// withSuspension adds a suspension to a quarter of the clusters. The clocks are behind before it and ahead after it,
// each time by half its length, which the judge allows for as skew.
func withSuspension(w world, seed uint64) world {
	if w.nodes > 1 && seed%4 == 1 {
		w.suspension = oneOf(newDice(^seed), time.Second, 4*time.Second)
		w.skew = w.suspension / 2
	}
	return w
}

// suspend suspends a node while calls are running, and returns when it resumes.
func (s *simulation) suspend() {
	time.Sleep(s.dice.upTo(5 * s.pace))
	node := s.dice.IntN(s.nodes)
	frozenFor := oneOf(s.dice, 3*s.pace, 20*s.pace, 1500*time.Millisecond)
	s.note("n%d is suspended", node)
	s.Freeze(node, frozenFor)
	s.setAllClocks(s.suspension / 2)
	time.Sleep(frozenFor)
	s.note("n%d resumes", node)
}

func (s *simulation) setAllClocks(offset time.Duration) {
	for node := range s.Nodes() {
		s.Skew(node, offset)
	}
}
