// Package invariants lets code check a rule at the place that relies on it, so that a test notices a broken
// rule at once, and not only when further accidents carry it to a caller.
//
// Enabled is a constant, and true only with the build tag "invariants". A check stands behind it, so programs pay nothing:
//
//	if invariants.Enabled {
//		invariants.Check(rec.Max.Less(held), "plain-once", "objects to %v, but holds %v", rec.Max, held)
//	}
//
// A check draws no random number, waits for nothing and changes no state of the node, so a seed has the same history with and without it.
//
// A check that needs the past, or what other nodes have done, takes that from the Shadow, which only simulations keep.
package invariants
