package resp

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCommandsShareDeadlinesThatAreNeverLate(t *testing.T) {
	inVirtualTime(t, Options{}, func(t *testing.T, s *Server, _ func() *wire) {
		const grains, commandsInGrain = 3, 10
		contexts := map[context.Context]bool{}
		for range grains * commandsInGrain {
			r := &request{conn: &conn{server: s}, cmd: commandsByName["get"]}
			require.NoError(t, r.beginCommand())
			r.endCommand(false)
			deadline, _ := r.ctx.Deadline()
			require.LessOrEqual(t, time.Until(deadline), s.timeout)
			require.Greater(t, time.Until(deadline), s.timeout-deadlineGranularity)
			contexts[r.ctx] = true
			time.Sleep(deadlineGranularity / commandsInGrain)
		}
		require.Len(t, contexts, grains)

		require.NoError(t, s.Close())
		for ctx := range contexts {
			require.ErrorIs(t, ctx.Err(), context.Canceled)
		}
	})
}
