package resp

import (
	"io"
	"net"

	"example.com/kvstore/internal/bridge"
)

// A directListener returns sockets whose reads bypass the Go scheduler, like the node's own sockets.
type directListener struct{ net.Listener }

func (l directListener) Accept() (net.Conn, error) {
	socket, err := l.Listener.Accept()
	if tcp, ok := socket.(*net.TCPConn); ok {
		return &directSocket{tcp, bridge.NewSocketReader(tcp)}, nil
	}
	return socket, err
}

type directSocket struct {
	*net.TCPConn
	reader io.Reader
}

func (s *directSocket) Read(b []byte) (int, error) { return s.reader.Read(b) }

// directWriter returns a non-blocking writer for a connection accepted from Server.listener, or nil if the
// connection does not support it.
func directWriter(watched net.Conn) *bridge.SocketWriter {
	return bridge.NewSocketWriter(watched.(interface{ NetConn() net.Conn }).NetConn())
}
