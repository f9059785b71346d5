package invariants

import (
	"sync"
	"sync/atomic"
)

// A GhostState is an exact record of events across all nodes of a simulation, including those that the nodes
// themselves forget. Invariant checks compare the nodes' answers with it. It never shrinks, so it is kept for only
// one simulation.
//
// Each package uses its own comparable key types, so keys from different packages cannot collide.
type GhostState struct{ sync.Map }

var ghostState atomic.Pointer[GhostState]

// StartGhostState installs an empty GhostState until stop is called. Call it before starting the first node. No
// node outside the simulation may run in the meantime.
func StartGhostState() (stop func()) {
	ghostState.Store(new(GhostState))
	return func() { ghostState.Store(nil) }
}

// CurrentGhostState returns the running simulation's GhostState, or nil if there is none.
func CurrentGhostState() *GhostState { return ghostState.Load() }

// RecordFact records a fact, which may be any comparable value.
func (s *GhostState) RecordFact(fact any) { s.Store(fact, nil) }

// HasFact reports whether the fact was passed to RecordFact.
func (s *GhostState) HasFact(fact any) bool {
	_, noted := s.Load(fact)
	return noted
}
