package transport

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestSilence: a connection that alone has fallen silent is replaced long before its calls expire. One to a peer that
// stands still, or that takes long over a call, is kept.
func TestSilence(t *testing.T) {
	const slowOp, pause = 2, 8 * time.Second
	for _, cause := range []string{"forgotten", "frozen", "slow"} {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var delay atomic.Int64
				var forgotten Conn
				network := NewNetwork(&NetworkOptions{Fate: func(l Link, _ uint64) Fate {
					if l.To == "b" {
						return Fate{Delay: time.Duration(delay.Load())}
					}
					return Fate{}
				}})
				server := openMux(t, network.Transport("b"), MuxConfig{Listen: "b", Handle: func(r *Request) {
					switch responder := r.Responder; {
					case r.Op == slowOp && cause == "forgotten":
						forgotten = r.c
					case r.Op == slowOp && cause == "slow":
						time.AfterFunc(pause, func() { responder.Reply(nil, nil) })
					case r.c != forgotten:
						echo(r)
					}
				}})
				p := openMux(t, network.Transport("a"), MuxConfig{Identity: identity("a"), Pings: true}).Peer(server.Addr())
				call := func(op uint8) error {
					done := make(results, 1)
					require.NoError(t, p.Call(op, time.Now().Add(2*pause), nil, nil, done, 0))
					return (<-done).err
				}
				require.NoError(t, call(1))
				if cause == "frozen" {
					delay.Store(int64(pause))
				}
				began := time.Now()
				if err := call(slowOp); cause == "forgotten" {
					require.ErrorIs(t, err, ErrClosed)
					require.Less(t, time.Since(began), 3*time.Second)
				} else {
					require.NoError(t, err)
				}
				delay.Store(0)
				time.Sleep(pause)
				require.NoError(t, call(1))
			})
		})
	}
}

// TestRoundTrip: one slow answer does not count, and a longer route soon does.
func TestRoundTrip(t *testing.T) {
	var p Peer
	p.NoteRoundTrip(time.Millisecond)
	for range roundTripSamples {
		require.Equal(t, time.Millisecond, p.RoundTrip())
		p.NoteRoundTrip(time.Second)
	}
	require.Equal(t, time.Second, p.RoundTrip())
}

// TestPauseIsNoLongerRoute: the answers that one pause has held up leave the round trip as it was.
func TestPauseIsNoLongerRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Peer
		p.NoteAnswer(time.Now().Add(-time.Millisecond))
		var calls []time.Time
		for range 2 * roundTripSamples {
			calls = append(calls, time.Now())
			time.Sleep(time.Second)
		}
		for _, sent := range calls {
			p.NoteAnswer(sent)
		}
		require.Equal(t, time.Millisecond, p.RoundTrip())

		for range roundTripSamples {
			sent := time.Now()
			time.Sleep(time.Second)
			p.NoteAnswer(sent)
		}
		require.Equal(t, time.Second, p.RoundTrip())
	})
}
