package transport

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A steppedWriter is a frameWriter whose goroutine the test replaces, so that no result depends on the scheduler.
type steppedWriter struct{ *frameWriter }

func newSteppedWriter() steppedWriter {
	w := steppedWriter{unread()}
	w.mu.nc = new(net.TCPConn)
	return w
}

// sendTogether queues n frames before their write starts. It reports whether the first sender would write the frames
// itself.
func (w steppedWriter) sendTogether(t *testing.T, n int) (direct bool) {
	w.coalescer.holdCredit.Store(maxHoldCredit)
	direct, err := w.enqueueFrame(nil, []byte("first"), false, false)
	require.NoError(t, err)
	for range n - 1 {
		require.NoError(t, w.send(nil, []byte("further"), true))
	}
	if !direct {
		require.True(t, <-w.wake, "the writer goroutine is told to gather frames")
		w.gatherFrames()
	}
	for more := true; more; {
		more, _ = w.takeNextBuffer(true)
	}
	return direct
}

func TestWriterGathersFramesOnlyWhileThatPays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSteppedWriter()
		for range maxUnansweredWrites {
			require.True(t, w.sendTogether(t, 1), "a few senders write their own frames")
		}
		require.False(t, w.sendTogether(t, minGatheredFrames), "a burst")

		w.unanswered.Store(0)
		require.False(t, w.sendTogether(t, minGatheredFrames-1), "the next burst shares a write from its start")
		require.True(t, w.sendTogether(t, 1), "the load has fallen")
	})
}

func TestSendersInABusyProgramWriteTheirOwnFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newSteppedWriter()
		w.coalescer.yielder.Offer(func() { time.Sleep(20 * time.Millisecond) })
		for range 2 * maxUnansweredWrites {
			require.True(t, w.sendTogether(t, 1))
		}
		time.Sleep(time.Minute)
		require.False(t, w.sendTogether(t, 1), "the program may no longer be busy")
	})
}

func TestAnAnswerEndsABurst(t *testing.T) {
	a, p, done := connected(t, nil)
	w := p.link.Load().c.(*streamConn).out
	for _, size := range []int{1, 2 * readBufferBytes} {
		w.unanswered.Store(maxUnansweredWrites)
		a.Hold()
		a.Release()
		require.NoError(t, p.Call(1, time.Now().Add(time.Minute), nil, make([]byte, size), done, 0))
		require.NoError(t, (<-done).err)
		require.Zero(t, w.unanswered.Load(), "a reply of %d bytes", size)
	}
}
