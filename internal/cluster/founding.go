package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// bootstrapSeedTimeout is how long a node with Options.Bootstrap waits for seeds that are silent.
const bootstrapSeedTimeout = 5 * time.Second

// bootstrapWait is how long Open waits until the cluster is formed, at most: seeds that refuse the
// connection take some milliseconds.
const bootstrapWait = time.Second

// prepareBootstrap draws the first epoch of a new node that may form a cluster. If there
// is no seed to ask first it saves the epoch and gives it as a chain.
func (m *membership) prepareBootstrap(self topology.Member) ([]*topology.Epoch, error) {
	switch former := m.formerEpoch(); {
	case former != nil && m.cluster.mux == nil:
		return nil, errs.Invalidf("{Options.Listen|--listen} is empty, but the node has yet to join its cluster again; set the address that the members reach it at")
	case former != nil:
		m.seeds.homeEpoch.Store(former)
		return nil, nil
	case len(m.cluster.cfg.Seeds) > 0 && !m.cluster.cfg.Bootstrap:
		return nil, nil
	}
	var id [16]byte
	draw := m.cluster.store.Self.Rand(m.cluster.store.Self.Starts)
	binary.LittleEndian.PutUint64(id[:], draw.Uint64())
	binary.LittleEndian.PutUint64(id[8:], self.UID) // another directory forms another cluster, whatever Options.Seed is
	first, err := topology.Bootstrap(id, m.cluster.cfg.Cluster, self, m.cluster.cfg.Partitions, m.cluster.cfg.N, m.cluster.cfg.SloppyQuorum)
	if err != nil {
		return nil, errs.Invalidf("%w", err)
	}
	first.Ballots, first.Roles = m.cluster.Reads(3), m.cluster.Reads(4)
	first.Policy = m.cluster.cfg.Policy
	if m.seeds.mayHaveOtherNodes() {
		m.firstEpoch = first
		return nil, nil
	}
	first.Origin, _, err = m.cluster.cfg.Origin.Choose(true)
	if err != nil {
		return nil, err
	}
	if err := m.cluster.store.RaiseFormat(first.Format()); err != nil {
		return nil, err
	}
	chain := []*topology.Epoch{first}
	return chain, m.cluster.store.SaveFirst(chain)
}

// bootstrapCluster forms the cluster that Options.Bootstrap asks for, unless a seed is a member of one.
// Then this node joins instead: it may be the founder, back with an empty disk.
func (m *membership) bootstrapCluster(t time.Time) error {
	if m.firstEpoch == nil || m.inquiries.anyOpen() {
		return nil
	}
	if m.bootstrapAt.IsZero() {
		m.bootstrapAt = t.Add(bootstrapSeedTimeout)
	}
	silent := m.seeds.hasUnresolvedName()
	for _, addr := range m.seeds.addrs() {
		p := m.cluster.mux.Peer(addr)
		id := p.Remote()
		err := p.Err()
		switch {
		case id.Cluster != [16]byte{}:
			m.firstEpoch = nil // for good: that member may be away in a moment
			return nil
		case handshakeFailed(err):
			return nil // it may be a member
		case id.Node != "" && id.Addr == "":
			p.Close() // it is starting, and says only on the next connection what it is
			m.bootstrapAt = t.Add(bootstrapSeedTimeout)
			return nil
		case id.Boot == m.cluster.store.Self.Actor: // a name of this node: the next connection may lead to another one
			silent = true
		case id.Node == "" && !isConnRefused(err) && !errs.Is(err, transport.ErrWrongCluster):
			silent = true
		}
	}
	origin, _, unknown := m.cluster.cfg.Origin.Choose(false)
	if (silent && t.Before(m.bootstrapAt)) || unknown != nil {
		return nil
	}
	first := m.firstEpoch
	m.firstEpoch, first.Origin = nil, origin
	return m.applyEffects(m.agent.Found(m.agentTime(t), first))
}

// growthCheckTimeout is how long the only voter asks whether its cluster has grown. A copy that is opened
// for the first time waits for redialWait, in which members that run have dialed it again.
const growthCheckTimeout, redialWait = bootstrapWait * 3 / 4, 3 * time.Second

// startGrowthCheck sets how long mayHaveGrown doubts the newest epoch of the directory.
func (m *membership) startGrowthCheck(e *topology.Epoch) {
	switch {
	case e.Voters() > 1 || m.cluster.mux == nil:
	case m.cluster.store.Self.FromCopy:
		m.growthCheckUntil = run.Now().Add(redialWait)
	case m.seeds.mayHaveOtherNodes() || len(e.Members) > 1:
		m.growthCheckUntil = run.Now().Add(growthCheckTimeout)
	}
}

// AwaitFounding waits a moment if this node may form a cluster, or be one by itself, so that its
// first calls succeed like those of a node without seeds. With Options.Rejoin it waits for the
// members to say that it is none of them, and returns ErrReopen if they do. A standby of owners that have
// stopped waits to see whether it is deserted, and returns ErrDeserted if so.
func (c *Cluster) AwaitFounding() error {
	if c.awaitsBootstrap {
		_, _ = run.Wait(c.life.Context(), run.Now().Add(bootstrapWait), c.members.startupDone)
		if v := c.View(); v != nil && ((c.store.Self.FromCopy && v.Voters() == 1) || (c.cfg.Rejoin && !c.members.isCurrentMember()) || c.mayBeAbandoned(v)) {
			_, _ = run.Wait(c.life.Context(), run.Now().Add(redialWait), c.members.startupDone)
		}
	}
	if fatal := c.members.fatal.Load(); fatal != nil && errors.Is(*fatal, ErrReopen) {
		return *fatal
	}
	return nil
}

// mayHaveGrown reports whether this node, the only voter by its directory, should not believe
// that yet: the directory may be a backup from before others joined (rule: current-epoch).
func (m *membership) mayHaveGrown(v *View) (may bool) {
	if v.Voters() > 1 || !run.Now().Before(m.growthCheckUntil) {
		return false
	}
	may = m.seeds.hasUnresolvedName() || m.cluster.store.Self.FromCopy
	if !m.cluster.started.Load() {
		return true
	}
	for _, addr := range m.contactAddrs() {
		p := m.cluster.mux.Peer(addr)
		id := p.Remote()
		if id.Node == "" && p.Err() == nil {
			p.Dial()
			may = true
		} else if id.Cluster == v.Cluster && id.Boot != m.cluster.store.Self.Actor {
			may = true
			if !m.growthCheckSent {
				m.notePeerEpoch(addr, v.Number+1)
				m.growthCheckSent = true
			}
		}
	}
	return may
}

// handshakeFailed reports whether a node runs but does not agree with this one on a key,
// certificates or a version. A connection that just ends says nothing: proxies do that for
// nodes that are not there.
func handshakeFailed(err error) bool {
	var op *net.OpError
	ended := errors.Is(err, io.EOF) || (errors.As(err, &op) && op.Op != "remote error")
	return errs.Is(err, transport.ErrBadKey, transport.ErrTLS, transport.ErrVersion) && !ended
}

// bootstrapTerms are those on which this node forms a cluster with others: see Options.Expect.
func (m *membership) bootstrapTerms() topology.Terms {
	if m.formerEpoch() != nil {
		return topology.Terms{}
	}
	return topology.Terms{Expect: m.cluster.cfg.Expect, Partitions: m.cluster.cfg.Partitions, N: m.cluster.cfg.N, Sloppy: m.cluster.cfg.SloppyQuorum, Policy: m.cluster.cfg.Policy}
}

// describeSeeds tells the agent what names and handshakes say about the seeds.
func (m *membership) describeSeeds() topology.Survey {
	var s topology.Survey
	s.Origin, s.Source, s.Wait = m.cluster.cfg.Origin.Choose(false)
	if m.seeds.hasUnresolvedName() { // first: a name may be found meanwhile
		s.Wait = errors.New("the seeds cannot be counted until each name has an address")
	}
	if m.inquiries.anyOpen() {
		s.Wait = errors.New("a member of a cluster has called, and is asked whether it knows this node")
	}
	s.Addrs = m.seeds.configuredAddrs()
	for _, addr := range m.seeds.addrs() {
		p := m.cluster.mux.Peer(addr)
		switch id := p.Remote(); {
		case id.Cluster != [16]byte{}:
			s.Member = true
			m.discovery.metMember = true
		case handshakeFailed(p.Err()):
			s.Wait = fmt.Errorf("the seed %s runs and may be a member of a cluster", addr)
		case id.Node == "":
			p.Dial() // without backoff: who is late is left out
		case id.Addr == "":
			p.Close() // it says only on the next connection what it is
			s.Wait = fmt.Errorf("the seed %s is starting", addr)
		}
	}
	return s
}

// notFormedError adds what is wrong with the seeds to the agent's reason for waiting.
func (m *membership) notFormedError(waiting error) error {
	why := append(errorList{waiting}, m.seeds.unresolvedErrors()...)
	for _, addr := range m.seeds.addrs() {
		if err := m.cluster.mux.Peer(addr).Err(); err != nil {
			why = append(why, fmt.Errorf("%s: %w", addr, err))
		}
	}
	if err := m.rejected.recentError(); err != nil {
		why = append(why, err)
	}
	return why
}

func sortedUnique(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }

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

// restoreFailureDelay is how long a node that cannot form its cluster looks for one to join.
const restoreFailureDelay = 3 * time.Second

// A restoreFailure is a fatal error that AwaitReady gives as it is, since no wait helps.
type restoreFailure struct{ error }

func (f restoreFailure) Unwrap() error { return f.error }

// FailRestore tells why this node will never have its data.
func (c *Cluster) FailRestore(err error) { c.members.setFatalError(restoreFailure{err}) }

// isLoadingRestore reports whether this node has yet to load restored data (rule: load-first).
func (c *Cluster) isLoadingRestore() bool { return c.store.Loading.Pending() != nil }

// publishNewEpoch publishes an epoch that has just come into force.
func (m *membership) publishNewEpoch() {
	m.hasLoaded = m.hasLoaded || m.cluster.isLoadingRestore()
	m.cluster.cfg.Origin.Entered(m.cluster.store.Place().Epoch)
	m.publishView()
}

// checkOrigin fails if this node would have to form a cluster, and never may.
func (m *membership) checkOrigin() error {
	if m.cluster.View() != nil || (m.firstEpoch == nil && m.bootstrapTerms().Expect == 0) || len(m.discovery.clusters) > 0 {
		return nil
	}
	_, _, err := m.cluster.cfg.Origin.Choose(false)
	if err == nil {
		return nil
	}
	m.waiting.Store(&err)
	if errs.Is(err, errs.NotReady, errs.Unavailable) || run.Since(m.cluster.startedAt) < restoreFailureDelay {
		return nil
	}
	return restoreFailure{err}
}
