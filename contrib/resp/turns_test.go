package resp

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestTurnsKeepToTheirOwnTime: no turn is written under a later deadline than its own, or with less than half its time.
func TestTurnsKeepToTheirOwnTime(t *testing.T) {
	type write struct{ requests, hours int }
	var writes []write
	cmd := &command{combine: func(rs []*request) error {
		deadline, _ := rs[0].ctx.Deadline()
		writes = append(writes, write{len(rs), int(time.Until(deadline).Round(time.Hour).Hours())})
		return rs[0].ctx.Err()
	}}
	var group []*turn
	for _, hours := range []time.Duration{-1, 2, 3, 9, 10} {
		ctx, cancel := context.WithTimeout(t.Context(), hours*time.Hour)
		defer cancel()
		group = append(group, &turn{requests: []*request{{conn: &conn{}, cmd: cmd, ctx: ctx}}})
	}
	combineInTime(group)
	require.Equal(t, []write{{2, 9}, {2, 2}, {1, -1}}, writes)
	require.ErrorIs(t, group[0].requests[0].err, context.DeadlineExceeded)
	for _, g := range group[1:] {
		require.NoError(t, g.requests[0].err)
	}
}
