package keylock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestPrecedenceSharedPlace: of two Updates of one node that wait in the queue, the second does not
// hang when the first gives up their place.
func TestPrecedenceSharedPlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p UpdateRetryQueues
		p.ReserveTurn("k", "a")
		go p.AwaitTurn(t.Context(), "k", "b", time.Now().Add(turnDuration/2))
		require.NoError(t, p.AwaitTurn(t.Context(), "k", "b", time.Now().Add(time.Minute)))
	})
}
