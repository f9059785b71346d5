package transport

import (
	"bytes"
	"crypto/rand"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestCompress: requests and replies arrive as they were sent, and are smaller on their way within the limits.
func TestCompress(t *testing.T) {
	always := func(Identity) bool { return true }
	server := openMux(t, TCP(), MuxConfig{Listen: "127.0.0.1:0", Compress: always, Handle: echo})
	p := openMux(t, TCP(), MuxConfig{Identity: identity("a"), Compress: always}).Peer(server.Addr())
	for _, size := range []int{10, 1000, 300_000, 2 * maxCompressed} {
		body, done := make([]byte, size), make(results, 1)
		rand.Read(body[:size/2])
		sentBefore, receivedBefore := p.Bytes()
		require.NoError(t, p.Call(1, time.Now().Add(time.Minute), nil, body, done, 0))
		require.Equal(t, result{0, "\x01" + string(body), nil}, <-done)
		sent, received := p.Bytes()
		for _, n := range []uint64{sent - sentBefore, received - receivedBefore} {
			require.Equal(t, minCompressed < size && size < maxCompressed, int(n) < size*3/4, "%d of %d bytes", n, size)
		}
	}
}

func FuzzExpand(f *testing.F) {
	f.Add(make([]byte, 1000))
	f.Add([]byte{0xff, 0xff, 0xff, 0xff, 0x07})
	f.Fuzz(func(t *testing.T, data []byte) {
		plain, _ := new(compressionBuffers).decompress(append([]byte{kindCompressed}, data...))
		require.LessOrEqual(t, len(plain), maxCompressed)
		if head, body := new(compressionBuffers).compress(nil, data); head != nil && len(data) <= maxCompressed {
			plain, err := new(compressionBuffers).decompress(slices.Concat(head, body))
			require.NoError(t, err)
			require.True(t, bytes.Equal(data, plain))
		}
	})
}
