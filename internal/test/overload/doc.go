//go:build system || invariants

// Package overload tests simulated clusters whose nodes have missed writes because their disks could not keep up.
package overload
