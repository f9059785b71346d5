package rig

import (
	"bytes"
	"context"
	"net"
	"os"
	"slices"
	"time"

	"example.com/kvstore/transport"
)

const (
	// regionRoundTrip is the round trip between the regions.
	regionRoundTrip = 80 * time.Millisecond
	// linkPollInterval is how often a node checks whether the link between the regions is cut.
	linkPollInterval = 50 * time.Millisecond
	// maxDelayedWrites limits the writes in flight on one connection.
	maxDelayedWrites = 1024
)

// withSimulatedWAN wraps s so that connections to the other region have added latency and can be cut.
func withSimulatedWAN(s transport.Stream, c nodeConfig) transport.Stream {
	link := new(simulatedNetworkCable)
	dial := s.Dial
	link.pulled.Store(exists(c.CutFile))
	go func() {
		for range time.Tick(linkPollInterval) {
			link.pulled.Store(exists(c.CutFile))
		}
	}()
	s.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil || !slices.Contains(c.Far, addr) {
			return conn, err
		}
		return link.wrapConn(newDelayedConn(conn), nil)
	}
	return s
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

// A delayedConn simulates the latency between regions. Only the dialing end of a connection is wrapped, so it
// delays each write by the whole round-trip time.
type delayedConn struct {
	net.Conn
	writes chan delayedWrite
	open   context.Context
	end    context.CancelFunc
}

type delayedWrite struct {
	due   time.Time
	bytes []byte
}

func newDelayedConn(conn net.Conn) net.Conn {
	c := &delayedConn{Conn: conn, writes: make(chan delayedWrite, maxDelayedWrites)}
	c.open, c.end = context.WithCancel(context.Background())
	go c.deliver()
	return c
}

func (c *delayedConn) deliver() {
	defer c.Close()
	for err := error(nil); err == nil; {
		select {
		case w := <-c.writes:
			time.Sleep(time.Until(w.due))
			_, err = c.Conn.Write(w.bytes)
		case <-c.open.Done():
			return
		}
	}
}

func (c *delayedConn) Write(b []byte) (int, error) {
	select {
	case c.writes <- delayedWrite{time.Now().Add(regionRoundTrip), bytes.Clone(b)}:
		return len(b), nil
	case <-c.open.Done():
		return 0, net.ErrClosed
	}
}

func (c *delayedConn) Close() error {
	c.end()
	return c.Conn.Close()
}
