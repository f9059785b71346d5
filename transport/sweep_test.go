package transport

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
)

const (
	opAnswered = 1
	opIgnored  = 2
)

func mustCall(t *testing.T, p *Peer) {
	t.Helper()
	done := make(results, 1)
	require.NoError(t, p.Call(opAnswered, time.Now().Add(5*time.Second), nil, nil, done, 0))
	require.NoError(t, (<-done).err)
}

func TestLoneCallsNeedFewSweeps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := pair(t, NewNetwork(nil), echo)
		var sweeps atomic.Int32
		a.sweeper = run.NewSweeper(sweepInterval, func() bool {
			sweeps.Add(1)
			return a.sweepExpiredCalls()
		})
		for range 200 {
			mustCall(t, b)
			time.Sleep(10 * time.Millisecond)
		}
		require.LessOrEqual(t, sweeps.Load(), int32(5))
	})
}

// An earlier call has set the timer to a distant time. That must delay neither a timeout nor the ping of a silent peer.
func TestSkippedSweepsDelayNothing(t *testing.T) {
	const ms = time.Millisecond
	for _, pause := range []time.Duration{0, 7 * ms, 250 * ms, 495 * ms, time.Minute} {
		for _, timeout := range []time.Duration{ms, 50 * ms, 499 * ms, 1200 * ms} {
			for _, overlaps := range []bool{false, true} {
				synctest.Test(t, func(t *testing.T) { testSkippedSweeps(t, pause, timeout, overlaps) })
			}
		}
	}
}

func testSkippedSweeps(t *testing.T, pause, timeout time.Duration, overlaps bool) {
	n := NewNetwork(nil)
	var pingedAt atomic.Int64
	openMux(t, n.Transport("b"), MuxConfig{Listen: "b", Handle: func(r *Request) {
		switch r.Op {
		case opPing:
			pingedAt.Store(time.Now().UnixNano())
		case opAnswered:
			echo(r)
		}
	}})
	b := openMux(t, n.Transport("a"), MuxConfig{Pings: true}).Peer("b")
	mustCall(t, b)
	time.Sleep(time.Minute)
	mustCall(t, b)
	time.Sleep(pause)

	began := time.Now()
	done := make(results, 1)
	require.NoError(t, b.Call(opIgnored, began.Add(timeout), nil, nil, done, 0))
	if overlaps {
		mustCall(t, b)
	}
	require.ErrorIs(t, (<-done).err, ErrDeadline)
	require.WithinRange(t, time.Now(), began.Add(timeout), began.Add(timeout+sweepInterval))
	if timeout > pingAfterSilence {
		due := began.Add(pingAfterSilence)
		require.WithinRange(t, time.Unix(0, pingedAt.Load()), due, due.Add(sweepInterval+time.Millisecond))
	}
}

func TestSkippedSweepsDoNotDelayLeave(t *testing.T) {
	for _, replyAfter := range []time.Duration{0, 50 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			n := NewNetwork(nil)
			server := openMux(t, n.Transport("b"), MuxConfig{Listen: "b", Handle: func(r *Request) {
				responder := r.Responder
				time.AfterFunc(replyAfter+time.Microsecond, func() { responder.Reply(nil, nil) })
			}})
			b := openMux(t, n.Transport("a"), MuxConfig{}).Peer("b")
			mustCall(t, b)
			time.Sleep(time.Minute)
			done := make(results, 1)
			require.NoError(t, b.Call(opAnswered, soon(), nil, nil, done, 0))
			began := time.Now()
			time.Sleep(time.Millisecond)
			server.Leave(time.Minute)
			require.NoError(t, (<-done).err)
			require.Less(t, time.Since(began), replyAfter+sweepInterval)
		})
	}
}
