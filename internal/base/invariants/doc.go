// Package invariants provides assertions. Code checks a rule where it relies on it, so that a test notices a
// violation immediately, even if no caller would have seen a wrong result.
//
// Enabled is a constant that is true only with the build tag "invariants". Guard each check with it, so that normal
// builds pay nothing:
//
//	if invariants.Enabled {
//		invariants.Check(rec.Max.Less(held), "plain-once", "objects to %v, but holds %v", rec.Max, held)
//	}
//
// A check must not draw random numbers, block or change the node's state, so that a seed produces the same history
// with and without checks.
//
// A check that depends on past events or on other nodes reads them from the SimulationFacts, which exists only in
// simulations.
package invariants
