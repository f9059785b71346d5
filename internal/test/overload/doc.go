//go:build system || invariants

// Package overload tests the flow control of writes, on simulated clusters whose volumes have a limited throughput.
package overload
