//go:build system || invariants

package power

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// A version names one write of a key, and determines its value. An odd one is a delete.
type version uint64

// absent is what a read gives for a key without a value.
const absent version = 0

// shows reports whether a read gives seen if v is the last write.
func (v version) shows(seen version) bool { return v == seen || seen == absent && v%2 == 1 }

// A history is what a read of one key may give. The key has one writer.
type history struct {
	sure    version   // the last write that was acknowledged, or that a lone node has shown
	inDoubt []version // writes that may have taken effect since, oldest first
}

func (h *history) try(v version) { h.inDoubt = append(h.inDoubt, v) }

// forget notes that a write is not in doubt any more.
func (h *history) forget(v version) {
	h.inDoubt = slices.DeleteFunc(h.inDoubt, func(tried version) bool { return tried == v })
}

// acknowledge notes that a write has succeeded. In a cluster an earlier one that has failed may still be on its way.
func (h *history) acknowledge(v version, alone bool) {
	h.sure = v
	h.forget(v)
	if alone {
		h.inDoubt = nil
	}
}

// read fails if a read must not give seen. What a lone node has shown must stay.
func (h *history) read(seen version, alone bool) error {
	if h.sure.shows(seen) {
		return nil
	}
	i := slices.IndexFunc(h.inDoubt, func(v version) bool { return v.shows(seen) })
	if i < 0 {
		return fmt.Errorf("it has version %x, but %x was acknowledged or read, and only %x are in doubt", seen, h.sure, h.inDoubt)
	}
	if alone {
		h.sure, h.inDoubt = h.inDoubt[i], h.inDoubt[i+1:]
	}
	return nil
}

func TestHistory(t *testing.T) {
	const first, second, refused, deletion version = 2, 4, 6, 9
	var h history
	h.try(first)
	h.acknowledge(first, true)
	require.Error(t, h.read(absent, true), "an acknowledged write is lost")

	h.try(second)
	h.try(refused)
	h.forget(refused)
	require.NoError(t, h.read(first, true))
	require.Error(t, h.read(refused, true), "a write without effect shows")
	require.NoError(t, h.read(second, true))
	require.Error(t, h.read(first, true), "a read goes back")

	h.try(deletion)
	h.acknowledge(deletion, true)
	require.NoError(t, h.read(absent, true))
	require.Error(t, h.read(second, true), "a deleted value is back")
}
