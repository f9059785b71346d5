package invariants

import (
	"sync"
	"sync/atomic"
)

// A SimulationFacts is an exact record of events across all nodes of a simulation, including those that the nodes
// themselves forget. Invariant checks compare the nodes' answers with it. It never shrinks, so it is kept for only
// one simulation.
//
// Each package uses its own comparable key types, so keys from different packages cannot collide.
type SimulationFacts struct{ sync.Map }

var simulationFacts atomic.Pointer[SimulationFacts]

// StartRecordingFacts installs an empty SimulationFacts until stop is called. Call it before starting the first node. No
// node outside the simulation may run in the meantime.
func StartRecordingFacts() (stop func()) {
	simulationFacts.Store(new(SimulationFacts))
	return func() { simulationFacts.Store(nil) }
}

// CurrentSimulationFacts returns the running simulation's SimulationFacts, or nil if there is none.
func CurrentSimulationFacts() *SimulationFacts { return simulationFacts.Load() }

// RecordFact records a fact, which may be any comparable value.
func (s *SimulationFacts) RecordFact(fact any) { s.Store(fact, nil) }

// HasFact reports whether the fact was passed to RecordFact.
func (s *SimulationFacts) HasFact(fact any) bool {
	_, noted := s.Load(fact)
	return noted
}
