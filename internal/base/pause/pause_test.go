package pause

import (
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A server is a Listener in virtual time, whose process can stand still.
type server struct {
	net.Listener
	watch   *Watch
	queue   queue
	skipped atomic.Int64 // nanoseconds for which it stood still
}

// A queue is the connections that wait to be accepted.
type queue struct {
	net.Listener
	waiting chan net.Conn
}

func (q queue) Accept() (net.Conn, error) { return <-q.waiting, nil }

// A socket gives one byte for each element of input.
type socket struct {
	net.Conn
	input chan byte
}

func (s socket) Read(p []byte) (int, error) {
	p[0] = <-s.input
	return 1, nil
}

func simulate(t *testing.T, test func(t *testing.T, s *server)) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{queue: queue{waiting: make(chan net.Conn, 100)}}
		s.watch = newWatch(func() time.Time { return time.Now().Add(time.Duration(s.skipped.Load())) })
		defer s.watch.Stop()
		s.Listener = s.watch.Listener(s.queue)
		test(t, s)
	})
}

func (s *server) standStill(d time.Duration) { s.skipped.Add(int64(d)) }

// accept gives a connection that is made after d.
func (s *server) accept(d time.Duration) (net.Conn, socket) {
	raw := socket{input: make(chan byte, 100)}
	time.AfterFunc(d, func() { s.queue.waiting <- raw })
	c, _ := s.Accept()
	return c, raw
}

// lateAfter reads input that comes after d, and reports whether it is late.
func lateAfter(c net.Conn, raw socket, d time.Duration) bool {
	time.AfterFunc(d, func() { raw.input <- 1 })
	_, _ = c.Read(make([]byte, 1))
	return Late(c)
}

func TestRunningProcessIsNeverLate(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		c, raw := s.accept(0)
		for _, wait := range []time.Duration{0, Longest, time.Hour} {
			require.False(t, lateAfter(c, raw, wait))
		}
		s.standStill(Longest - heartbeatInterval - time.Millisecond)
		require.False(t, lateAfter(c, raw, 0), "a short pause")
		require.False(t, s.watch.Lately())
	})
}

func TestInputThatWaitedIsLate(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		c, raw := s.accept(0)
		time.AfterFunc(time.Minute, func() { s.standStill(Longest) })
		require.True(t, lateAfter(c, raw, time.Minute+time.Millisecond), "though the reader has waited long")
		require.True(t, lateAfter(c, raw, time.Minute), "the rest of a pipeline may come at any time")
	})
}

func TestInputIsLateHoweverLateItIsRead(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		c, raw := s.accept(0)
		require.False(t, lateAfter(c, raw, 0))
		s.standStill(Longest)
		require.True(t, Late(c), "what was read before the pause has waited too")
		<-time.After(time.Minute)
		require.True(t, lateAfter(c, raw, 0))
	})
}

func TestIdleConnectionOutlivesAPause(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		c, raw := s.accept(0)
		s.standStill(time.Hour)
		require.False(t, lateAfter(c, raw, quietPeriod+heartbeatInterval))
		require.False(t, lateAfter(c, raw, 0))
	})
}

func TestQueuedConnectionsAreLate(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.standStill(Longest)
		for range 3 {
			c, raw := s.accept(0)
			require.True(t, lateAfter(c, raw, time.Millisecond))
		}
		require.True(t, s.watch.Lately())
		for _, wait := range []time.Duration{quietPeriod, 0} {
			c, raw := s.accept(wait)
			require.False(t, lateAfter(c, raw, 0), "it was made after the pause")
		}
	})
}

func TestBusyPortGetsOverAPause(t *testing.T) {
	simulate(t, func(t *testing.T, s *server) {
		s.watch.Pretend()
		late := 0
		for range 100 {
			c, _ := s.accept(quietPeriod / 50)
			if Late(c) {
				late++
			}
		}
		require.Equal(t, 49, late)
		require.False(t, s.watch.Lately())
	})
}

func TestWatchesBeatTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first := NewWatch()
		defer first.Stop()
		time.Sleep(heartbeatInterval / 3)
		second := NewWatch()
		defer second.Stop()
		time.Sleep(Longest)
		require.Equal(t, first.last.Load().at, second.last.Load().at)
	})
}
