package transport

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/buffers"
)

// unread is the writing half of a connection from which nothing leaves.
func unread() *frameWriter {
	return newFrameWriter(&Limits{}, &trafficCounters{}, &writeCoalescer{}, func(error) {})
}

func TestOffersLeaveRoomForReplies(t *testing.T) {
	o, value := unread(), make([]byte, 1<<10)
	for o.trySend(nil, value) == nil {
	}
	require.NoError(t, o.send(nil, value, false))
}

func TestClientsShareTheirQueues(t *testing.T) {
	var shared atomic.Int64
	shared.Store(buffers.Bound(allClientsQueueBytes) - 3<<20) // of others
	value, before := make([]byte, 1<<20), shared.Load()
	var outs []*frameWriter
	for _, want := range []error{nil, nil, nil, ErrBusy} {
		o := unread()
		o.applyLimits(&Limits{}, &shared)
		require.Equal(t, want, o.trySend(nil, value))
		outs = append(outs, o)
	}
	require.NoError(t, outs[3].trySend(nil, value[:1<<10]), "small replies pass")
	for _, o := range outs {
		o.close()
	}
	require.Equal(t, before, shared.Load())
}

// TestOneReplyMayExceedTheSharedQueues has a reply that is larger than what all clients may have queued, as
// the largest value is in a small container.
func TestOneReplyMayExceedTheSharedQueues(t *testing.T) {
	var shared atomic.Int64
	size := int(buffers.Bound(allClientsQueueBytes)) + 1
	o := unread()
	o.applyLimits(&Limits{}, &shared)
	require.False(t, o.isQueueFullLocked(size, true))
	shared.Store(1)
	require.True(t, o.isQueueFullLocked(size, true), "another client's replies wait")
}

func TestClientsHaveALimitOfTheirOwn(t *testing.T) {
	m, err := NewMux(TCP(), MuxConfig{Listen: "127.0.0.1:0", Identity: identity("n"), Clients: Clients{Open: true, Most: 1}})
	require.NoError(t, err)
	defer m.Close()
	require.NoError(t, meet(t, m, nil, Config{}))
	require.NoError(t, meet(t, m, nil, Config{AsClient: true}))
	require.Eventually(t, func() bool { return m.Metrics().Open == 2 }, time.Minute, time.Millisecond)
	require.ErrorIs(t, meet(t, m, nil, Config{AsClient: true}), errTooManyConns)
	require.NoError(t, meet(t, m, nil, Config{}))
}
