package cluster

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/topology"
)

// An Origin decides which data a new cluster begins with, and loads it. Package archiver has the only one.
type Origin interface {
	// Choose gives topology.Epoch.Origin and topology.Terms.Source. Unless it may wait, it fails with NotReady until it
	// knows them. Errors other than that and Unavailable are final.
	Choose(mayWait bool) (origin string, source uint64, err error)
	// Entered is told of each epoch, before any message is answered in it.
	Entered(*topology.Epoch)
	// Progress says how far the loading has come.
	Progress() error
}

// refuseAfter is how long a node that cannot form its cluster looks for one to join.
const refuseAfter = 3 * time.Second

// A restoreFailure is a fatal error that AwaitReady gives as it is, since no wait helps.
type restoreFailure struct{ error }

func (f restoreFailure) Unwrap() error { return f.error }

// FailRestore tells why this node will never have its data.
func (c *Cluster) FailRestore(err error) { c.members.fail(restoreFailure{err}) }

// loading reports whether this node has yet to load restored data (rule: load-first).
func (c *Cluster) loading() bool { return c.store.Loading.Pending() != nil }

// enter publishes an epoch that has just come into force.
func (m *members) enter() {
	m.hasLoaded = m.hasLoaded || m.loading()
	m.cfg.Origin.Entered(m.store.Place().Epoch)
	m.publish()
}

// checkOrigin fails if this node would have to form a cluster, and never may.
func (m *members) checkOrigin() error {
	if m.View() != nil || m.first == nil && m.terms().Expect == 0 || len(m.meeting.clusters) > 0 {
		return nil
	}
	_, _, err := m.cfg.Origin.Choose(false)
	if err == nil {
		return nil
	}
	m.waiting.Store(&err)
	if errs.Is(err, errs.NotReady, errs.Unavailable) || run.Since(m.opened) < refuseAfter {
		return nil
	}
	return restoreFailure{err}
}

// FindMember dials the members of another cluster for a while, and gives the address of one that answers, or "".
// It leaves out the seeds, whose cluster this node would join.
func (c *Cluster) FindMember(ctx context.Context, of *topology.Epoch, within time.Duration) string {
	var addrs []string
	for _, m := range of.Members {
		if c.mux != nil && m.Addr != "" && m.Addr != c.mux.Addr() && !slices.Contains(c.members.seeds.addrs(), m.Addr) {
			addrs = append(addrs, m.Addr)
			c.mux.Peer(m.Addr).Dial()
			c.members.hear(m.Addr, 0) // so that the connection is closed some day, unless this node joins there
		}
	}
	if addrs != nil {
		_ = run.Pause(ctx, within)
	}
	for _, addr := range addrs {
		if p := c.mux.Peer(addr); p.Up() && p.Remote().Cluster == of.Cluster {
			return addr
		}
	}
	return ""
}
