package invariants

import (
	"sync"
	"sync/atomic"
)

// A Shadow remembers exactly what nodes remember in part or not at all, and for all nodes of a simulation together.
// Checks compare the nodes' answers with it. It only grows, so it is kept only for the length of one simulation.
//
// Its keys are comparable values of a type that the checking package declares, so packages cannot clash.
type Shadow struct{ sync.Map }

var ghostState atomic.Pointer[Shadow]

// KeepShadow begins an empty Shadow, and keeps it until stop is called. It must precede the start of the first node,
// and no node outside the simulation may run meanwhile.
func KeepShadow() (stop func()) {
	ghostState.Store(new(Shadow))
	return func() { ghostState.Store(nil) }
}

// CurrentShadow gives the Shadow, or nil if none is kept.
func CurrentShadow() *Shadow { return ghostState.Load() }

// Note remembers a fact.
func (s *Shadow) Note(fact any) { s.Store(fact, nil) }

// Has reports whether a fact has been noted.
func (s *Shadow) Has(fact any) bool {
	_, noted := s.Load(fact)
	return noted
}
