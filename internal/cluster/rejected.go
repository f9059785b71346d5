package cluster

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/transport"
)

const (
	// The log names a rejected machine once in sayEvery, and at most maxRejected of them.
	sayEvery, maxRejected = time.Minute, 16
	// rejectedFor is how long the error of Ready mentions one.
	rejectedFor = 10 * time.Second
)

// rejected are the nodes that connected and did not agree with this one on TLS or on the
// cluster's key. They are logged here since only one side may know the reason, and the
// first node of a cluster, which waits for nobody, would never tell it otherwise.
type rejected struct {
	log *slog.Logger

	mu struct {
		sync.Mutex
		last  error // the newest, and when
		at    time.Time
		said  map[string]bool // by machine, since the given time
		since time.Time
	}
}

// note is told of every connection that was turned away.
func (a *rejected) note(remote string, err error) {
	if !errors.Is(err, transport.ErrTLS) && !errors.Is(err, transport.ErrBadKey) {
		return // a port scan, a health check, a node that says itself what is wrong
	}
	host, _, _ := net.SplitHostPort(remote)
	t := run.Now()
	a.mu.Lock()
	a.mu.last, a.mu.at = fmt.Errorf("turned away a node at %s: %w", host, err), t
	if a.mu.said == nil || t.Sub(a.mu.since) > sayEvery {
		a.mu.said, a.mu.since = map[string]bool{}, t
	}
	say := !a.mu.said[host] && len(a.mu.said) < maxRejected
	if say {
		a.mu.said[host] = true
	}
	a.mu.Unlock()
	if say {
		a.log.Warn("kvstore: turned away a node that wanted to connect", "remote", remote, "err", err)
	}
}

// lately is the newest, if it was a moment ago.
func (a *rejected) lately() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.last == nil || run.Now().Sub(a.mu.at) > rejectedFor {
		return nil
	}
	return a.mu.last
}
