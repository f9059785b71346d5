// Package simulation holds the one simulation of everything: each seed draws a cluster and a subset
// of all calls, levels and faults, and the history is judged by what the manual promises.
// The files machines*_test.go hold a second one, of machines that are full or slow.
// docs/internals/testing.md describes both, and says how to add a call or a fault.
package simulation
