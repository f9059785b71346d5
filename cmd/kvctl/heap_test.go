package main

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

func TestHeapLimit(t *testing.T) {
	require.EqualValues(t, 72<<20, heapLimit(128<<20, 32<<20))
	require.EqualValues(t, 32<<20, heapLimit(128<<20, 1<<30), "MemoryBytes is more than there is")
}

func TestLimitHeapYieldsToTheEnvironment(t *testing.T) {
	if vfs.OS.Memory() == 0 {
		t.Skip("this system does not tell its memory")
	}
	before := debug.SetMemoryLimit(-1)
	t.Setenv("GOMEMLIMIT", "off")
	limitHeap(0)
	require.Equal(t, before, debug.SetMemoryLimit(-1))

	t.Setenv("GOMEMLIMIT", "")
	undo := limitHeap(0)
	require.Less(t, debug.SetMemoryLimit(-1), vfs.OS.Memory())
	undo()
	require.Equal(t, before, debug.SetMemoryLimit(-1))
}
