//go:build system || invariants

// Package simulation contains the randomized whole-system test. Each seed selects a cluster and a subset of all
// calls, consistency levels and faults, and the resulting history is checked against the documented guarantees. The
// files machines*_test.go contain a second simulation, of machines that are full or slow. docs/internals/testing.md
// describes both and explains how to add a call or a fault.
package simulation
