//go:build system || invariants

package simulation

import (
	"runtime/debug"
	"testing"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // Heaps are small, and each file has a large buffer.
	m.Run()
}
