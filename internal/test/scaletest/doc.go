//go:build system || invariants

// Package scaletest tests membership changes by driving the protocol state machines, such as topology and gossip,
// without running real nodes. That makes it possible to try every order of events in a small cluster, and to run
// hundreds of nodes in one event loop. The tests print most of the figures in docs/internals/scale.md.
package scaletest
