package transport

import (
	"bytes"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// connected gives a Mux with an open connection to one that echoes and previews.
func connected(t *testing.T, preview func([]Preview)) (*Mux, *Peer, results) {
	b := openMux(t, TCP(), MuxConfig{Listen: "127.0.0.1:0", Handle: echo, Preview: preview})
	a, done := openMux(t, TCP(), MuxConfig{Identity: identity("a")}), make(results, 100)
	p := a.Peer(b.Addr())
	require.NoError(t, p.Call(1, time.Time{}, nil, nil, done, 0))
	require.NoError(t, (<-done).err)
	return a, p, done
}

// TestHoldGathers: calls leave in one write however long they take to come, and the other side
// sees them together.
func TestHoldGathers(t *testing.T) {
	previewed := make(chan string, 100)
	a, p, done := connected(t, func(calls []Preview) {
		for _, c := range calls {
			previewed <- fmt.Sprint(c.Op, string(c.Body))
		}
	})
	before := a.Metrics().Writes
	a.Hold()
	const n = previewFrames + 8
	for i := range n {
		require.NoError(t, p.Call(7, time.Time{}, nil, fmt.Append(nil, ":", i), done, 0))
		runtime.Gosched()
	}
	require.Equal(t, before, a.Metrics().Writes)
	a.Release()
	for i := range n {
		require.NoError(t, (<-done).err)
		require.Equal(t, fmt.Sprint("7:", i), <-previewed)
	}
	require.Equal(t, before+1, a.Metrics().Writes)
}

// TestHoldIsBounded: a hold that goes on keeps back neither many bytes, nor a call while others
// come and go.
func TestHoldIsBounded(t *testing.T) {
	a, p, done := connected(t, nil)
	a.Hold()
	defer a.Release()
	deadline := time.Now().Add(time.Minute)
	require.NoError(t, p.Call(1, deadline, nil, make([]byte, maxCoalesceBytes), done, 0))
	require.NoError(t, (<-done).err)

	require.NoError(t, p.Call(1, deadline, nil, nil, done, 0))
	for len(done) == 0 {
		a.Hold()
		a.Release()
	}
	require.NoError(t, (<-done).err)
}

func FuzzPreview(f *testing.F) {
	msg := append(appendCallHeader(nil, 1, time.Second, 1), "key"...)
	f.Add(bytes.Repeat(appendFrame(nil, checksum(msg, nil), msg, nil), 2*previewFrames))
	f.Fuzz(func(t *testing.T, b []byte) {
		in := inboundHandler{m: &Mux{cfg: MuxConfig{Preview: func(calls []Preview) { require.LessOrEqual(t, len(calls), previewFrames) }}}}
		in.prefetchForBufferedCalls(b)
	})
}
