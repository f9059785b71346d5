//go:build race

package kvtest

// raceEnabled is set under the race detector. Goroutines then run in parallel to expose races, so a seed is not
// reproducible.
const raceEnabled = true
