package transport

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBulkLifetime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var conns []Conn // on which the calls have arrived
		a, b := pair(t, NewNetwork(nil), func(r *Request) {
			conns = append(conns, r.c)
			echo(r)
		})
		call := func(p *Peer) Conn {
			done := make(results, 1)
			require.NoError(t, p.Call(1, soon(), nil, nil, done, 0))
			require.NoError(t, (<-done).err)
			return conns[len(conns)-1]
		}
		open := func() *Peer {
			require.Same(t, b, b.Bulk(), "the first connection serves while the second is dialed")
			time.Sleep(time.Second)
			require.NotSame(t, b, b.Bulk())
			return b.Bulk()
		}
		main := call(b.Bulk())
		second := open()
		require.NotSame(t, main, call(second))

		time.Sleep(2 * bulkIdleTimeout)
		require.False(t, second.Up(), "it was idle")
		require.Zero(t, a.Metrics().Lost)

		second = open()
		require.NoError(t, main.Close())
		time.Sleep(time.Second)
		require.False(t, second.Up(), "it ends with the first connection")
		require.NotSame(t, b, b.Bulk(), "and is dialed again with the next one")
		call(b.Bulk())
	})
}

// TestBulkOutlastsCallsThatExpireBehindALongOne gets no answer for a minute, as while a large message is on a thin link.
func TestBulkOutlastsCallsThatExpireBehindALongOne(t *testing.T) {
	const slowOp, lostOp = 2, 3
	synctest.Test(t, func(t *testing.T) {
		_, b := pair(t, NewNetwork(nil), func(r *Request) {
			if responder := r.Responder; r.Op == slowOp {
				time.AfterFunc(time.Minute, func() { responder.Reply(nil, nil) })
			}
		})
		b.Dial()
		for b.Bulk() == b {
			time.Sleep(time.Second)
		}
		second := b.Bulk()
		call := func(op uint8, within time.Duration) results {
			done := make(results, 1)
			require.NoError(t, second.Call(op, time.Now().Add(within), nil, nil, done, 0))
			return done
		}
		long := call(slowOp, 80*time.Second)
		require.ErrorIs(t, (<-call(lostOp, 10*time.Second)).err, ErrDeadline)
		require.NoError(t, (<-long).err)

		long, onFirst := call(slowOp, 80*time.Second), make(results, 1)
		require.NoError(t, b.Call(lostOp, time.Now().Add(10*time.Second), nil, nil, onFirst, 0))
		require.ErrorIs(t, (<-onFirst).err, ErrDeadline)
		require.NoError(t, (<-long).err, "a call that expires on the first connection does not end both")

		time.Sleep(time.Second)
		first := call(lostOp, 10*time.Second)
		time.Sleep(5 * time.Second)
		later := call(lostOp, 10*time.Second)
		require.ErrorIs(t, (<-first).err, ErrDeadline)
		time.Sleep(time.Second)
		require.ErrorIs(t, (<-later).err, ErrClosed, "usual calls still end a silent connection")
	})
}

// TestBulkHoldsUpNoCall: calls are answered while a bulk message is stuck.
func TestBulkHoldsUpNoCall(t *testing.T) {
	stuck, release := make(chan struct{}), make(chan struct{})
	defer close(release)
	server := openMux(t, TCP(), MuxConfig{Listen: net.JoinHostPort("127.0.0.1", "0"), Handle: func(r *Request) {
		if r.Op == 2 {
			close(stuck)
			<-release
		}
		echo(r)
	}})
	p := openMux(t, TCP(), MuxConfig{Identity: identity("a")}).Peer(server.Addr())
	p.Dial()
	require.Eventually(t, func() bool { return p.Bulk() != p }, time.Minute, time.Millisecond)
	done, deadline := make(results, 2), time.Now().Add(time.Minute)
	require.NoError(t, p.Bulk().Call(2, deadline, nil, make([]byte, 1<<20), done, 2))
	<-stuck
	require.NoError(t, p.Call(1, deadline, nil, nil, done, 1))
	require.Equal(t, result{1, "\x01", nil}, <-done)
}
