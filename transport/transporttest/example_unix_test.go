// An example cannot be skipped, and Wine and older versions of Windows have no Unix sockets.

//go:build unix

package transporttest_test

import (
	"context"
	"fmt"
	"net"
	"os"

	"example.com/kvstore/transport"
)

// Example_unixSockets plugs in other sockets: frames, handshake, limits and the
// writer come with Stream.
func Example_unixSockets() {
	var d net.Dialer
	unix := transport.Stream{
		Listen: func(addr string) (net.Listener, error) { return net.Listen("unix", addr) },
		Dial:   func(ctx context.Context, addr string) (net.Conn, error) { return d.DialContext(ctx, "unix", addr) },
	}
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer os.RemoveAll(dir)
	greet(unix, dir+"/a", dir+"/b")
	// Output: hello, world
}
