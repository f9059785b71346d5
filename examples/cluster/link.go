package main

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
	// regionTrip is the round trip between the regions.
	regionTrip = 80 * time.Millisecond
	// cutNoticed is how often a node looks whether the link is cut.
	cutNoticed = 50 * time.Millisecond
	// maxDelayed bounds the writes that are on their way over one connection.
	maxDelayed = 1024
)

// overLink leads the connections that a node dials to the other region over a long cable.
func overLink(s transport.Stream, c nodeConfig) transport.Stream {
	link := new(cable)
	dial := s.Dial
	link.pulled.Store(exists(c.CutFile))
	go func() {
		for range time.Tick(cutNoticed) {
			link.pulled.Store(exists(c.CutFile))
		}
	}()
	s.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := dial(ctx, addr)
		if err != nil || !slices.Contains(c.Far, addr) {
			return conn, err
		}
		return link.carry(delay(conn), nil)
	}
	return s
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

// A delayedConn holds each write back for a whole round trip, so the other end has nothing to add.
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

func delay(conn net.Conn) net.Conn {
	c := &delayedConn{Conn: conn, writes: make(chan delayedWrite, maxDelayed)}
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
	case c.writes <- delayedWrite{time.Now().Add(regionTrip), bytes.Clone(b)}:
		return len(b), nil
	case <-c.open.Done():
		return 0, net.ErrClosed
	}
}

func (c *delayedConn) Close() error {
	c.end()
	return c.Conn.Close()
}
