package cluster

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// A node that has lost its directory knows nothing of its cluster, but the members keep dialing
// it. So a node that is no member, or has only formed a cluster of itself, asks whoever knocks
// from another cluster for its epoch, and looks for itself in it (rule: claimed). To ask, it
// leaves its own cluster out of the handshakes with that node; the other side needs nothing new.

const (
	// An inquiry is repeated every inquireEvery, for inquireFor at most. The same address is
	// then left alone for inquiryRest.
	inquireEvery, inquireFor, inquiryRest = 250 * time.Millisecond, 10 * time.Second, time.Minute
	// maxInquiries bounds those that are open or at rest. Further nodes are refused unasked.
	maxInquiries = 64
)

// An inquiry asks the node at one address for its epoch.
type inquiry struct {
	open  bool
	until time.Time // it is open, or at rest
	next  time.Time // of the question
	since uint64    // the epochs that have come so far
}

// inquiries are by address. Only the loop changes them.
type inquiries struct {
	sync.Mutex
	all map[string]inquiry
}

// state reports whether an inquiry at addr is open, and whether a new one may be.
func (q *inquiries) state(addr string) (open, free bool) {
	q.Lock()
	defer q.Unlock()
	in, known := q.all[addr]
	return in.open, !known && len(q.all) < maxInquiries
}

func (q *inquiries) set(addr string, in inquiry) {
	q.Lock()
	defer q.Unlock()
	q.all[addr] = in
}

func (q *inquiries) forget(addr string) {
	q.Lock()
	defer q.Unlock()
	delete(q.all, addr)
}

func (q *inquiries) reset() {
	q.Lock()
	defer q.Unlock()
	q.all = map[string]inquiry{}
}

// anyOpen is for the loop.
func (q *inquiries) anyOpen() bool {
	return len(q.all) > 0 && slices.ContainsFunc(slices.Collect(maps.Values(q.all)), func(in inquiry) bool { return in.open })
}

// foundedAlone reports whether this node has formed a cluster of itself while it listened, and
// nothing has changed since. What Restore makes is meant to be another cluster, and has no address.
func (v *View) foundedAlone() bool {
	return v != nil && v.Number == 1 && v.Alone() && v.Members[0].Addr != ""
}

// foreign reports whether a node is a member of another cluster. v may be nil.
func (v *View) foreign(id *transport.Identity) bool {
	return v != nil && id.Cluster != v.Cluster && id.Cluster != [16]byte{}
}

// incognito is transport.Config.Incognito.
func (m *members) incognito(other transport.Identity) bool {
	v := m.View()
	if !v.foundedAlone() || m.fatal.Load() != nil {
		return false
	}
	open, free := m.inquiries.state(other.Addr)
	return open || free && other.Addr != "" && v.foreign(&other)
}

// inquiring reports whether the connection to addr is only for an inquiry. The node there takes
// this one for no member, and would believe its gossip.
func (m *members) inquiring(addr string) bool {
	return m.inquiries.all[addr].open && m.View() != nil
}

// arrived tells the loop of a member that has dialed this node, unless it is one of its own.
func (m *members) arrived(c transport.Conn) {
	id, v := c.Remote(), m.View()
	if id.Role == transport.RoleNode && id.Cluster != [16]byte{} && id.Addr != "" && (v == nil || v.Voters() == 1 || v.foreign(&id)) {
		m.queue(inbound{knock: &id})
	}
}

// knocked deals with what arrived has told.
func (m *members) knocked(now time.Time, id *transport.Identity) {
	m.meetSeeds(now)
	switch v := m.View(); {
	case v == nil && len(m.meeting.clusters) == 0 && m.seeds.home.Load() == nil, v.foundedAlone() && v.foreign(id):
		m.openInquiry(now, id.Addr)
		m.inquire(now)
	case v != nil && id.Cluster == v.Cluster && v.Ring.Index(id.Node) < 0:
		m.hear(id.Addr, v.Number+1) // see mayHaveGrown
	}
	m.hangUpOnStrangers()
}

func (m *members) openInquiry(now time.Time, addr string) {
	if _, free := m.inquiries.state(addr); !free || addr == m.mux.Addr() {
		return
	}
	if m.View() != nil {
		m.mux.Peer(addr).Close() // it was refused, and would wait before it dials again
	}
	m.inquiries.set(addr, inquiry{open: true, until: now.Add(inquireFor)})
}

func (m *members) closeInquiry(now time.Time, addr string) {
	wasIncognito := m.inquiring(addr)
	m.inquiries.set(addr, inquiry{until: now.Add(inquiryRest)})
	if wasIncognito {
		m.mux.Peer(addr).Close()
	}
	m.hangUpOnStrangers()
}

// hangUpOnStrangers closes the connections from other clusters that no inquiry needs, so that the
// next handshake tells them what this node is.
func (m *members) hangUpOnStrangers() {
	v := m.View()
	m.mux.HangUp(func(id transport.Identity) bool {
		return id.Role == transport.RoleNode && v.foreign(&id) && !m.inquiries.all[id.Addr].open
	})
}

// inquire lets time pass for the inquiries. Seeds of another cluster need not knock: they may not
// know where this node is now.
func (m *members) inquire(now time.Time) {
	if m.View().foundedAlone() {
		for _, addr := range m.seeds.addrs() {
			if errors.Is(m.mux.Peer(addr).Err(), transport.ErrWrongCluster) {
				m.openInquiry(now, addr)
			}
		}
	}
	for _, addr := range slices.Sorted(maps.Keys(m.inquiries.all)) {
		switch in := m.inquiries.all[addr]; {
		case now.After(in.until) && in.open:
			m.closeInquiry(now, addr)
		case now.After(in.until):
			m.inquiries.forget(addr)
		case in.open && !now.Before(in.next):
			in.next = now.Add(inquireEvery)
			m.inquiries.set(addr, in)
			self := topology.Member{Addr: m.mux.Addr(), UID: m.store.Self.UID}
			self.ID, m.lastUse[addr] = m.store.Self.ID, now
			_ = m.mux.Peer(addr).Send(replica.OpTopology, nil, topology.Inquiry(self, in.since))
		}
	}
}

// stepInquiry takes a message of the agreement if it may be the answer to an inquiry, and reports
// whether the agent is to be spared it. An error takes the node out of service.
func (m *members) stepInquiry(now time.Time, msg []byte) (taken bool, err error) {
	if !m.inquiries.anyOpen() {
		return false, nil
	}
	from, _ := topology.Sender(msg)
	in := m.inquiries.all[from]
	e, newest := topology.Answer(msg)
	switch {
	case !in.open || e == nil:
		return false, nil
	case !newest && e.Number > in.since && e.Number > 1:
		in.since, in.next = e.Number, now
		m.inquiries.set(from, in)
		m.inquire(now)
		return true, nil
	case !newest: // a greeting: this node has asked to join meanwhile
		return false, nil
	}
	m.closeInquiry(now, from)
	switch v := m.View(); {
	case v == nil && m.listedExactly(e):
		m.first, m.meeting.metMember = nil, true
		m.seeds.home.Store(e)
		return false, nil
	case v == nil:
		return len(m.meeting.clusters) == 0, nil
	case !v.foundedAlone() || e.Cluster == v.Cluster:
		return false, nil
	}
	if id, ok := m.placeIn(e, from); ok {
		return true, m.yield(store.Claim{ID: id, Epoch: e})
	}
	return true, nil
}

// listedExactly reports whether e has a member with this node's name and address.
func (m *members) listedExactly(e *topology.Epoch) bool {
	member, ok := e.Member(m.store.Self.ID)
	return ok && member.Addr == m.mux.Addr()
}

// placeIn reports whether this node, which has founded a cluster, was started in the place of a
// member of e, and gives the name under which it belongs there. Names and addresses are used
// again, so one of them alone counts only together with another sign.
func (m *members) placeIn(e *topology.Epoch, from string) (id string, ok bool) {
	self, seeds, unwritten := &m.store.Self, m.seeds.addrs(), m.store.Unwritten()
	isSeed := slices.Contains(seeds, from) || slices.ContainsFunc(e.Members, func(o topology.Member) bool { return slices.Contains(seeds, o.Addr) })
	for i, member := range e.Members {
		sameName := member.ID == self.ID
		sameAddr := member.Addr == m.mux.Addr() && member.Addr == m.View().Members[0].Addr
		switch {
		case e.Standing(i).Lost, len(e.Members) == 1:
		case sameName && sameAddr,
			(sameName || sameAddr) && isSeed && (unwritten || self.Starts == 1),
			sameName && !m.seeds.others() && unwritten:
			return self.ID, true
		case sameAddr && !self.Named:
			id, ok = member.ID, true
		}
	}
	return id, ok
}

// yield takes the node out of service, over restarts too, and gives the reason.
func (m *members) yield(c store.Claim) error {
	m.ready.Store(false)
	m.trusted.Store(false)
	if err := m.store.SaveClaim(c); err != nil {
		m.life.Logger.Warn("kvstore: the directory does not remember that another cluster has claimed this node", "err", err)
	} else if c.ID == m.store.Self.ID && m.store.Unwritten() {
		return wording.Errorf("%w: this node was started empty and has formed a cluster, but the members at %s know it as one of theirs; %w",
			errs.JoinRefused, strings.Join(m.othersIn(c.Epoch), ","), ErrReopen)
	}
	return m.claimed(c)
}

// claimed tells what to do about a claim that the node cannot follow by itself.
func (m *members) claimed(c store.Claim) error {
	writes := ""
	if !m.store.Unwritten() {
		writes = wording.Of(" The writes that it has taken are only in this directory: move it away, and {Restore|'kvctl restore'} makes a node of it to export them from.")
	}
	return wording.Errorf("%w: this node was started empty and has formed a second cluster, where another one expects its member %q. "+
		"To join that one, start it with an empty directory, {Options.NodeID|--node-id} %s and {Options.Seeds|--seeds} %s.%s "+
		"To keep it apart instead, stop that cluster or remove the member there, delete %s, and start it again",
		errs.JoinRefused, c.ID, c.ID, strings.Join(m.othersIn(c.Epoch), ","), writes, m.store.ClaimPath())
}

// othersIn are the addresses of a few members of e.
func (m *members) othersIn(e *topology.Epoch) []string {
	addrs := m.seeds.addrsIn(e)
	return addrs[:min(len(addrs), 3)]
}

// standingClaim is the reason for which an earlier start has taken the node out of service, or nil.
func (m *members) standingClaim() error {
	if c, ok := m.store.Claim(); ok && m.mux != nil && m.View().foundedAlone() {
		return m.claimed(c)
	}
	return nil
}
