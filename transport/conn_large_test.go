package transport

import (
	"net"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestLargeFrameOnThinLink sends a megabyte in 16 s, which is longer than FrameTimeout.
func TestLargeFrameOnThinLink(t *testing.T) {
	for role, want := range map[Role]error{RoleNode: nil, RoleClient: os.ErrDeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			sent := make(chan struct{})
			go func() {
				defer close(sent)
				for range 16 {
					time.Sleep(time.Second + 1)
					_, _ = far.Write(make([]byte, 64<<10)) // The reader judges.
				}
			}()
			r := &frameReader{c: &streamConn{e: new(streamEndpoint)}, nc: near}
			r.c.remote.Store(&Identity{Role: role})
			err := r.readRestOfFrame(make([]byte, 1<<20))
			near.Close()
			<-sent
			require.ErrorIs(t, err, want)
		})
	}
}

// TestLargeWriteOnThinLink has a peer take 16 KiB a second, which is a small share of 1 Mbit/s.
func TestLargeWriteOnThinLink(t *testing.T) {
	for role, want := range map[Role]error{RoleNode: nil, RoleClient: os.ErrDeadlineExceeded} {
		synctest.Test(t, func(t *testing.T) {
			near, far := net.Pipe()
			var reading sync.WaitGroup
			reading.Go(func() {
				for err := error(nil); err == nil; _, err = far.Read(make([]byte, 16<<10)) {
					time.Sleep(time.Second + 1)
				}
			})
			o := &frameWriter{limits: new(Limits), count: new(trafficCounters), nc: near, cur: make([]byte, 1<<20)}
			if role == RoleClient {
				o.allClientsQueued = new(atomic.Int64)
			}
			err := o.writeRemaining()
			near.Close()
			reading.Wait()
			require.ErrorIs(t, err, want)
		})
	}
}
