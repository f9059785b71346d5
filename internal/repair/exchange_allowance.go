package repair

import (
	"maps"
	"sync"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/load/pace"
)

// exchangeTimeouts holds a separate adaptive timeout for each peer and each kind of anti-entropy. If they shared
// one timeout, sessions with small, fast replies would keep shrinking it, and sessions with large records would
// always time out.
type exchangeTimeouts struct {
	mu struct {
		sync.Mutex
		byJob map[exchangeTimeoutKey]*pace.SlowLinkBackoff
	}
}

type exchangeTimeoutKey struct {
	partner uint64
	purpose ExchangePurpose
}

// forPeerAndPurpose returns the adaptive timeout for a peer and purpose. When it creates an entry, it also drops
// the entries of former members.
func (as *exchangeTimeouts) forPeerAndPurpose(v *cluster.View, partner uint64, purpose ExchangePurpose) *pace.SlowLinkBackoff {
	as.mu.Lock()
	defer as.mu.Unlock()
	job := exchangeTimeoutKey{partner, purpose}
	if as.mu.byJob[job] == nil {
		maps.DeleteFunc(as.mu.byJob, func(old exchangeTimeoutKey, _ *pace.SlowLinkBackoff) bool { return v.Node(old.partner) == nil })
		as.mu.byJob[job] = new(pace.SlowLinkBackoff)
	}
	return as.mu.byJob[job]
}
