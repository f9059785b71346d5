package transport

import (
	"context"
	"fmt"
	"net"
	"time"
)

// dialFallbackDelay is how long to wait for one address of a host name before also dialing the next.
const dialFallbackDelay = 250 * time.Millisecond

// dial resolves addr and returns a connection to the first address that answers. The handshake timeout applies to
// connecting, but not to the name lookup.
func (c *streamConn) dial(addr string) (net.Conn, error) {
	s := c.e.stream
	timeout := c.e.cfg.Limits.handshakeTimeout()
	addrs := []string{addr}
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

// dialParallel dials addrs concurrently, returns the first connection that opens, and closes any later ones.
// stagger is the delay between starting two dials. The delay is skipped if all earlier dials have failed.
func dialParallel(
	ctx context.Context, dial func(context.Context, string) (net.Conn, error), addrs []string, stagger time.Duration,
) (net.Conn, error) {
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
			next.Reset(stagger)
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

// Dial starts connecting now, without waiting for the first call or for the backoff after a failure.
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

// resolveZeroPort returns addr, with a port of 0 replaced by the listener's actual port.
func resolveZeroPort(addr string, listener net.Addr) string {
	host, port, err := net.SplitHostPort(addr)
	if _, chosen, bad := net.SplitHostPort(listener.String()); err == nil && port == "0" && bad == nil {
		return net.JoinHostPort(host, chosen)
	}
	return addr
}
