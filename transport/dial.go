package transport

import (
	"context"
	"fmt"
	"net"
	"time"
)

// dialFallbackDelay is how long one address of a name is tried alone before the next one is, too.
const dialFallbackDelay = 250 * time.Millisecond

// dial gives a connection to addr, or to the first that answers of the addresses behind it.
// Only connecting counts against the handshake's timeout, not looking the name up.
func (c *streamConn) dial(addr string) (net.Conn, error) {
	s, timeout, addrs := c.e.stream, c.e.cfg.Limits.handshakeTimeout(), []string{addr}
	if s.Lookup != nil {
		var err error
		if addrs, err = s.Lookup(c.ctx, addr); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	if len(addrs) == 1 {
		return s.Dial(ctx, addrs[0])
	}
	return dialParallel(ctx, s.Dial, addrs, min(dialFallbackDelay, timeout/time.Duration(2*len(addrs)+1)))
}

// dialParallel dials the addresses, each a pause after the one before, or as soon as all before have
// failed, and gives the first connection. The others are closed.
func dialParallel(ctx context.Context, dial func(context.Context, string) (net.Conn, error), addrs []string, pause time.Duration) (net.Conn, error) {
	type result struct {
		nc  net.Conn
		err error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan result)
	next := time.NewTimer(0)
	defer next.Stop()
	var failed error
	for begun, running := 0, 0; begun < len(addrs) || running > 0; {
		var due <-chan time.Time
		if begun < len(addrs) {
			due = next.C
		}
		select {
		case <-due:
			addr := addrs[begun]
			begun++
			running++
			next.Reset(pause)
			go func() {
				nc, err := dial(ctx, addr)
				select {
				case results <- result{nc, err}:
				case <-ctx.Done():
					if err == nil {
						nc.Close()
					}
				}
			}()
		case r := <-results:
			if r.err == nil {
				return r.nc, nil
			}
			if failed == nil {
				failed = r.err
			}
			running--
			if running == 0 {
				next.Reset(0)
			}
		case <-ctx.Done():
			return nil, fmt.Errorf("transport: none of %d addresses answers: %w", len(addrs), ctx.Err())
		}
	}
	return nil, fmt.Errorf("transport: none of %d addresses answers: %w", len(addrs), failed)
}

// Dial connects without waiting for a first call, or for the end of the pause after a failure.
func (p *Peer) Dial() {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.mu.closed:
	case p.mu.awaitingRedial:
		if p.mu.retry != nil && p.mu.retry.Stop() {
			p.mu.awaitingRedial = false
			p.dialLocked()
		}
	case p.link.Load() == nil:
		p.dialLocked()
	}
}

// resolveZeroPort gives the address that others are told, with the port that the listener has if it
// says 0.
func resolveZeroPort(addr string, listener net.Addr) string {
	host, port, err := net.SplitHostPort(addr)
	if _, chosen, bad := net.SplitHostPort(listener.String()); err == nil && port == "0" && bad == nil {
		return net.JoinHostPort(host, chosen)
	}
	return addr
}
