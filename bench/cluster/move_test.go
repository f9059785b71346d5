package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The values are too large to be fetched ahead, so each has to be asked for twice.
func TestMove(t *testing.T) {
	t.Parallel()
	o := options{move: "fresh", nodes: 3, callers: 3, keys: 40, valueBytes: 300_000, rounds: 1, warm: time.Second, dir: t.TempDir()}
	lines, table, err := measureMoves(t.Context(), o)
	require.NoError(t, err)
	require.Contains(t, table, "| move / copy")
	got := lines[0].(figure)
	require.Equal(t, "tables, MB", got.Name)
	require.InDelta(t, 0.75*40*0.3, got.Value, 3)
}

func TestRightValue(t *testing.T) {
	c := &clients{valueBytes: 100, acked: []uint64{5, 5}}
	require.True(t, c.right(nil, 1, c.value(nil, 1, 5)))
	require.True(t, c.right(nil, 1, c.value(nil, 1, 6)), "of a put that failed")
	require.False(t, c.right(nil, 1, c.value(nil, 1, 4)), "stale")
	require.False(t, c.right(nil, 1, c.value(nil, 0, 5)), "of another key")
	require.False(t, c.right(nil, 1, nil))
}
