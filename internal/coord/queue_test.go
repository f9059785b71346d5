package coord

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A call that has left a shared queue may still use it, for example while its slow Update function runs.
func TestOnlyUnsharedQueuesAreReused(t *testing.T) {
	coordinator := new(Coordinator)
	coordinator.queues[0].byKey = map[string]*strongCallQueue{}
	join := func() *strongCall {
		c := &strongCall{coord: coordinator}
		require.NoError(t, c.joinQueueLocked())
		return c
	}
	first := join()
	second := join()
	second.leaveQueue()
	first.leaveQueue()
	require.Nil(t, first.reusableQueue)
	require.Nil(t, second.reusableQueue)

	alone := join()
	q := alone.queue
	require.NotSame(t, q.newBatch(), q.newBatch())
	alone.leaveQueue()
	require.Same(t, q, alone.reusableQueue)
}
