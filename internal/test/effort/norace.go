//go:build !race

package effort

// Race says that the race detector is on, which makes large tests slow.
const Race = false
