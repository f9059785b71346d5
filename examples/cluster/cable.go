package main

import (
	"context"
	"errors"
	"net"
	"sync/atomic"

	"example.com/kvstore/transport"
)

var errCablePulled = errors.New("the demo has cut this node off")

// A virtualCable joins a node to the other nodes and to clients. While it is pulled the node runs on,
// and all that it sends or is sent vanishes without an error, as in a network that is divided.
type virtualCable struct{ pulled atomic.Bool }

// transport is TCP over the cable.
func (c *virtualCable) transport() transport.Stream {
	return transport.Stream{
		Listen: func(addr string) (net.Listener, error) {
			l, err := net.Listen("tcp", addr)
			if err != nil {
				return nil, err
			}
			return cableListener{l, c}, nil
		},
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			if c.pulled.Load() {
				return nil, errCablePulled
			}
			return c.wrapConn(new(net.Dialer).DialContext(ctx, "tcp", addr))
		},
	}
}

// wrapConn leads a new connection through the cable.
func (c *virtualCable) wrapConn(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &cableConn{Conn: conn, cable: c}, nil
}

type cableListener struct {
	net.Listener
	cable *virtualCable
}

func (l cableListener) Accept() (net.Conn, error) { return l.cable.wrapConn(l.Listener.Accept()) }

// A cableConn that has lost bytes fails once the cable is back, so nobody reads a stream with a gap.
type cableConn struct {
	net.Conn
	cable        *virtualCable
	droppedBytes atomic.Bool
}

func (c *cableConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		switch {
		case c.cable.pulled.Load():
			c.droppedBytes.Store(true)
			if err != nil {
				return 0, err
			}
		case c.droppedBytes.Load():
			return 0, errCablePulled
		default:
			return n, err
		}
	}
}

func (c *cableConn) Write(b []byte) (int, error) {
	switch {
	case c.cable.pulled.Load():
		c.droppedBytes.Store(true)
		return len(b), nil
	case c.droppedBytes.Load():
		return 0, errCablePulled
	}
	return c.Conn.Write(b)
}
