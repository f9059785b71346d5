//go:build !linux

package run

// YieldThread does nothing on this system.
func YieldThread() {}
