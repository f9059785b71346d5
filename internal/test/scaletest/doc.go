// Package scaletest tests membership changes on the state machines alone. This covers more than whole nodes could:
// every order of events in a small cluster, and hundreds of nodes in one event loop. It prints most of the figures
// in docs/internals/scale.md.
package scaletest
