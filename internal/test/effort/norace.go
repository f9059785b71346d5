//go:build !race

package effort

// Race reports whether the race detector is enabled, which makes large tests slow.
const Race = false
