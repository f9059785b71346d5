package resp

import (
	"io"
	"net"

	"example.com/kvstore/internal/bridge"
)

// A directListener gives sockets that are read as the node reads its own, without a word to Go's scheduler.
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

// directWriter gives the writer for a connection of Server.listener, or nil if it has only writes that may block.
func directWriter(watched net.Conn) *bridge.SocketWriter {
	return bridge.NewSocketWriter(watched.(interface{ NetConn() net.Conn }).NetConn())
}
