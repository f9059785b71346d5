package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// TestWindow: against a set, for ids that leap ahead, come late and come twice.
func TestWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var w dedupWindow
		seen, top := map[uint64]bool{}, uint64(0)
		for range rapid.IntRange(1, 300).Draw(t, "arrivals") {
			id := rapid.OneOf(
				rapid.Uint64Range(1, top+100),
				rapid.Uint64Range(max(top, dedupWindowSize)-dedupWindowSize+1, top+3*dedupWindowSize),
			).Draw(t, "id")
			want := !seen[id] && (id > top || top-id < dedupWindowSize)
			require.Equal(t, want, w.addIfNew(id), "id %d, top %d", id, top)
			seen[id], top = true, max(top, id)
		}
	})
}
