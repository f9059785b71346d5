package rig

import (
	"context"
	"errors"
	"net"
	"sync/atomic"

	"example.com/kvstore/transport"
)

var errCablePulled = errors.New("the demo has cut this node off")

// A simulatedNetworkCable simulates a node's network cable. While it is pulled, the node keeps running, but all its traffic
// is silently dropped, as in a network partition.
type simulatedNetworkCable struct{ pulled atomic.Bool }

// transport returns a TCP transport whose connections go through the cable.
func (c *simulatedNetworkCable) transport() transport.Stream {
	return transport.Stream{
		Listen: func(addr string) (net.Listener, error) {
			l, err := net.Listen("tcp", addr)
			if err != nil {
				return nil, err
			}
			return unpluggableListener{l, c}, nil
		},
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			if c.pulled.Load() {
				return nil, errCablePulled
			}
			return c.wrapConn(new(net.Dialer).DialContext(ctx, "tcp", addr))
		},
	}
}

// wrapConn wraps a new connection so that it drops traffic while the cable is pulled.
func (c *simulatedNetworkCable) wrapConn(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &unpluggableConn{Conn: conn, cable: c}, nil
}

type unpluggableListener struct {
	net.Listener
	cable *simulatedNetworkCable
}

func (l unpluggableListener) Accept() (net.Conn, error) { return l.cable.wrapConn(l.Listener.Accept()) }

// An unpluggableConn is a connection through a simulatedNetworkCable. If it has dropped bytes, it fails once the cable is plugged
// in again, so that nobody reads a stream with a gap.
type unpluggableConn struct {
	net.Conn
	cable        *simulatedNetworkCable
	droppedBytes atomic.Bool
}

func (c *unpluggableConn) Read(b []byte) (int, error) {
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

func (c *unpluggableConn) Write(b []byte) (int, error) {
	switch {
	case c.cable.pulled.Load():
		c.droppedBytes.Store(true)
		return len(b), nil
	case c.droppedBytes.Load():
		return 0, errCablePulled
	}
	return c.Conn.Write(b)
}
