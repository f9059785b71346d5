//go:build system || invariants

// Package nodetest holds the tests of whole nodes and clusters that span several parts of a node. They use
// the public API, and package probe to look inside.
//
// Those named TestSim run under the simulated time, network and disks of kvtest.
package nodetest
