//go:build system || invariants

package integration_test

import (
	"context"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/transport"
)

// A first node need not wait for seeds that refuse the connection. Windows has another number for that.
func TestBootstrapWhileSeedsRefuse(t *testing.T) {
	for _, refused := range []syscall.Errno{syscall.ECONNREFUSED, 10061} {
		synctest.Test(t, func(t *testing.T) {
			db, err := kvstore.Open("", &kvstore.Options{Listen: "a:1", Seeds: []string{"b:1", "c:1"}, Bootstrap: true, Transport: transport.Stream{
				Listen: func(string) (net.Listener, error) { return make(uncalled), nil },
				Dial: func(context.Context, string) (net.Conn, error) {
					return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", refused)}
				},
			}})
			require.NoError(t, err)
			defer db.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			require.NoError(t, db.Ready(ctx), "error %d", refused)
		})
	}
}

// An uncalled listener gets no connection.
type uncalled chan struct{}

func (l uncalled) Accept() (net.Conn, error) { <-l; return nil, net.ErrClosed }
func (l uncalled) Close() error              { close(l); return nil }
func (l uncalled) Addr() net.Addr            { return &net.UnixAddr{Name: "a:1"} }
