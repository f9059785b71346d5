package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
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

// FindMember calls the members of another cluster, and gives the address of one that answers in time, or "". It
// leaves out the seeds, whose cluster this node would join.
func (c *Cluster) FindMember(ctx context.Context, of *topology.Epoch, within time.Duration) string {
	deadline, answers := run.Now().Add(within), make(chan string, len(of.Members)) // never closed
	for _, m := range of.Members {
		if c.mux == nil || m.Addr == "" || m.Addr == c.mux.Addr() || slices.Contains(c.members.seeds.addrs(), m.Addr) {
			continue
		}
		c.members.hear(m.Addr, 0) // so that the connection is closed some day, unless this node joins there
		p := c.mux.Peer(m.Addr)
		_ = p.Call(replica.OpClock, deadline, []byte{askLogDelay}, nil, completion(func(_ []byte, err error) {
			if (err == nil || errors.As(err, new(*transport.RemoteError))) && p.Remote().Cluster == of.Cluster {
				answers <- m.Addr
			}
		}), 0)
	}
	addr, _ := run.Wait(ctx, deadline, answers)
	return addr
}
