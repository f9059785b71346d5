package resp

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTurnsDoNotShareTheTimeOfTheOldest(t *testing.T) {
	var left []time.Duration
	cmd := &command{combine: func(rs []*request) error {
		left = append(left, time.Until(deadlineOf(rs[0].ctx)).Round(time.Hour))
		return rs[0].ctx.Err()
	}}
	var group []*turn
	for _, limit := range []time.Duration{-time.Hour, time.Hour, 2 * time.Hour} {
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		defer cancel()
		group = append(group, &turn{requests: []*request{{conn: &conn{}, cmd: cmd, ctx: ctx}}})
	}
	combineInTime(group)
	require.Equal(t, []time.Duration{-time.Hour, 2 * time.Hour}, left)
	require.ErrorIs(t, group[0].requests[0].err, context.DeadlineExceeded)
	require.NoError(t, group[1].requests[0].err)
	require.NoError(t, group[2].requests[0].err)
}
