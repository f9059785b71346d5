package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// A node that is no member finds out here which cluster its seeds mean. It deals with that one
// alone, and with none if they mean several (rule: one-cluster).

// meetWithin is how long silent seeds may take to tell their cluster before others are asked.
const meetWithin = 2 * time.Second

// A meeting is what a node that is no member knows of its seeds. The loop owns it.
type meeting struct {
	// clusters has what each seed last was a member of, by the address that it gives. One that
	// falls silent stays: its cluster may yet admit this node.
	clusters map[string][16]byte
	until    time.Time // of the wait for silent seeds
	heardAll bool      // each seed has answered or failed, or that wait is over
	chosen   [16]byte  // the cluster that this node has answered
	// metMember says that some member has been heard of, after which the agent forms no cluster.
	metMember bool
	// memberBoots are the processes that have spoken as members, perhaps after their handshakes.
	memberBoots map[uint64]bool
}

// meetSeeds takes in what the handshakes with the seeds have told.
func (m *members) meetSeeds(now time.Time) {
	if m.cluster.View() != nil {
		return
	}
	meet := &m.meeting
	if meet.until.IsZero() {
		meet.until = now.Add(meetWithin)
	}
	silent := m.seeds.unanswered()
	for _, addr := range m.seeds.addrs() {
		p := m.cluster.mux.Peer(addr)
		id := p.Remote()
		silent = silent || (id.Node == "" && p.Err() == nil)
		if id.Cluster != [16]byte{} && m.seeds.vouch(addr, id.Cluster) {
			meet.clusters[id.Addr] = id.Cluster
		}
	}
	meet.heardAll = meet.heardAll || !silent || !now.Before(meet.until)
}

// sole gives the cluster of the seeds, zero if none is a member, and reports false if there are several.
func (meet *meeting) sole() (cluster [16]byte, ok bool) {
	for _, c := range meet.clusters {
		if cluster != [16]byte{} && c != cluster {
			return [16]byte{}, false
		}
		cluster = c
	}
	return cluster, true
}

// answering are the seeds with a connection, through which this node may join now.
func (m *members) answering() (all []string) {
	sole, _ := m.meeting.sole()
	for _, addr := range m.seeds.addrs() {
		id := m.cluster.mux.Peer(addr).Remote()
		wanted := id.Cluster == [16]byte{} || (id.Cluster == sole && m.meeting.heardAll)
		if wanted && id.Node != "" && id.Boot != m.cluster.store.Self.Actor && m.seeds.vouch(addr, id.Cluster) {
			all = append(all, addr)
		}
	}
	return all
}

// heeds reports whether the agent is to get a message. No cluster admits a node that does not
// answer it, so this also holds back one that a seed has joined since its handshake.
func (m *members) heeds(msg []byte) bool {
	if m.cluster.View() != nil {
		return true
	}
	meet := &m.meeting
	from, cluster := topology.Sender(msg)
	if cluster == [16]byte{} {
		return true
	}
	m.meetSeeds(run.Now())
	meet.metMember = true
	isSender := func(addr string) bool {
		return m.cluster.mux.Peer(addr).Remote().Addr == from && m.seeds.vouch(addr, cluster)
	}
	for _, addr := range m.seeds.addrs() {
		if isSender(addr) {
			meet.clusters[from] = cluster
			meet.memberBoots[m.cluster.mux.Peer(addr).Remote().Boot] = true
		}
	}
	if sole, ok := meet.sole(); ok {
		meet.chosen = sole
	}
	return len(meet.clusters) == 0 || cluster == meet.chosen
}

// conflict names the seeds of each cluster, if there are several.
func (meet *meeting) conflict() error {
	if _, ok := meet.sole(); ok {
		return nil
	}
	byCluster := map[[16]byte][]string{}
	for _, addr := range slices.Sorted(maps.Keys(meet.clusters)) {
		byCluster[meet.clusters[addr]] = append(byCluster[meet.clusters[addr]], addr)
	}
	var groups []string
	for cluster, addrs := range byCluster {
		groups = append(groups, fmt.Sprintf("%s in cluster %x", strings.Join(addrs, " and "), cluster[:4]))
	}
	slices.Sort(groups)
	return wording.Errorf("the seeds belong to %d different clusters, so this node joins none: %s; start it with the {Options.Seeds|--seeds} of one", len(groups), strings.Join(groups, ", "))
}

var errBelongs = wording.Errorf("this node belongs to a cluster and forms no other; start the members, or name one in {Options.Seeds|--seeds}, or if all are gone for good, start with an empty directory")

// noteWhyOutside leaves for NotReady why the node is no member.
func (m *members) noteWhyOutside() {
	denied := m.agent.Denied()
	waiting := m.agent.Waiting()
	if err := m.meeting.conflict(); err != nil {
		denied = nil
		waiting = err
	} else if m.seeds.home.Load() != nil && len(m.meeting.clusters) == 0 {
		waiting = errBelongs
	}
	m.denied.Store(orNil(denied))
	m.waiting.Store(orNil(waiting))
}

func orNil(err error) *error {
	if err == nil {
		return nil
	}
	return &err
}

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
	v := m.cluster.View()
	if !v.foundedAlone() || m.fatal.Load() != nil {
		return false
	}
	open, free := m.inquiries.state(other.Addr)
	return open || (free && other.Addr != "" && v.foreign(&other))
}

// inquiring reports whether the connection to addr is only for an inquiry. The node there takes
// this one for no member, and would believe its gossip.
func (m *members) inquiring(addr string) bool {
	return m.inquiries.all[addr].open && m.cluster.View() != nil
}

// arrived tells the loop of a member that has dialed this node, unless it is one of its own.
func (m *members) arrived(c transport.Conn) {
	id := c.Remote()
	v := m.cluster.View()
	if id.Role == transport.RoleNode && id.Cluster != [16]byte{} && id.Addr != "" && (v == nil || v.Voters() == 1 || v.foreign(&id)) {
		m.queue(inbound{knock: &id})
	}
}

// knocked deals with what arrived has told.
func (m *members) knocked(now time.Time, id *transport.Identity) {
	m.meetSeeds(now)
	switch v := m.cluster.View(); {
	case v == nil && len(m.meeting.clusters) == 0 && m.seeds.home.Load() == nil, v.foundedAlone() && v.foreign(id):
		m.openInquiry(now, id.Addr)
		m.inquire(now)
	case v != nil && id.Cluster == v.Cluster && v.Ring.Index(id.Node) < 0:
		m.hear(id.Addr, v.Number+1) // see mayHaveGrown
	}
	m.hangUpOnStrangers()
}

func (m *members) openInquiry(now time.Time, addr string) {
	if _, free := m.inquiries.state(addr); !free || addr == m.cluster.mux.Addr() {
		return
	}
	if m.cluster.View() != nil {
		m.cluster.mux.Peer(addr).Close() // it was refused, and would wait before it dials again
	}
	m.inquiries.set(addr, inquiry{open: true, until: now.Add(inquireFor)})
}

func (m *members) closeInquiry(now time.Time, addr string) {
	wasIncognito := m.inquiring(addr)
	m.inquiries.set(addr, inquiry{until: now.Add(inquiryRest)})
	if wasIncognito {
		m.cluster.mux.Peer(addr).Close()
	}
	m.hangUpOnStrangers()
}

// hangUpOnStrangers closes the connections from other clusters that no inquiry needs, so that the
// next handshake tells them what this node is.
func (m *members) hangUpOnStrangers() {
	v := m.cluster.View()
	m.cluster.mux.HangUp(func(id transport.Identity) bool {
		return id.Role == transport.RoleNode && v.foreign(&id) && !m.inquiries.all[id.Addr].open
	})
}

// inquire lets time pass for the inquiries. Seeds of another cluster need not knock: they may not
// know where this node is now.
func (m *members) inquire(now time.Time) {
	if m.cluster.View().foundedAlone() {
		for _, addr := range m.seeds.addrs() {
			if errors.Is(m.cluster.mux.Peer(addr).Err(), transport.ErrWrongCluster) {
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
			self := topology.Member{Addr: m.cluster.mux.Addr(), UID: m.cluster.store.Self.UID}
			self.ID = m.cluster.store.Self.ID
			m.lastUse[addr] = now
			_ = m.cluster.mux.Peer(addr).Send(replica.OpTopology, nil, topology.Inquiry(self, in.since))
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
		in.since = e.Number
		in.next = now
		m.inquiries.set(from, in)
		m.inquire(now)
		return true, nil
	case !newest: // a greeting: this node has asked to join meanwhile
		return false, nil
	}
	m.closeInquiry(now, from)
	switch v := m.cluster.View(); {
	case v == nil && m.listedExactly(e):
		m.first = nil
		m.meeting.metMember = true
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
	member, ok := e.Member(m.cluster.store.Self.ID)
	return ok && member.Addr == m.cluster.mux.Addr()
}

// placeIn reports whether this node, which has founded a cluster, was started in the place of a
// member of e, and gives the name under which it belongs there. Names and addresses are used
// again, so one of them alone counts only together with another sign.
func (m *members) placeIn(e *topology.Epoch, from string) (id string, ok bool) {
	self, seeds, unwritten := &m.cluster.store.Self, m.seeds.addrs(), m.cluster.store.Unwritten()
	isSeed := slices.Contains(seeds, from) || slices.ContainsFunc(e.Members, func(o topology.Member) bool { return slices.Contains(seeds, o.Addr) })
	for i, member := range e.Members {
		sameName := member.ID == self.ID
		sameAddr := member.Addr == m.cluster.mux.Addr() && member.Addr == m.cluster.View().Members[0].Addr
		switch {
		case e.Standing(i).Lost, len(e.Members) == 1:
		case sameName && sameAddr,
			(sameName || sameAddr) && isSeed && (unwritten || self.Starts == 1),
			sameName && !m.seeds.others() && unwritten:
			return self.ID, true
		case sameAddr && !self.Named:
			id = member.ID
			ok = true
		}
	}
	return id, ok
}

// yield takes the node out of service, over restarts too, and gives the reason.
func (m *members) yield(c store.Claim) error {
	m.cluster.ready.Store(false)
	m.cluster.trusted.Store(false)
	if err := m.cluster.store.SaveClaim(c); err != nil {
		m.cluster.life.Logger.Warn("kvstore: the directory does not remember that another cluster has claimed this node", "err", err)
	} else if c.ID == m.cluster.store.Self.ID && m.cluster.store.Unwritten() {
		return wording.Errorf("%w: this node was started empty and has formed a cluster, but the members at %s know it as one of theirs; %w",
			errs.JoinRefused, strings.Join(m.othersIn(c.Epoch), ","), ErrReopen)
	}
	return m.claimed(c)
}

// claimed tells what to do about a claim that the node cannot follow by itself.
func (m *members) claimed(c store.Claim) error {
	writes := ""
	if !m.cluster.store.Unwritten() {
		writes = wording.Of(" The writes that it has taken are only in this directory: move it away, and {Restore|'kvctl restore'} makes a node of it to export them from.")
	}
	return wording.Errorf("%w: this node was started empty and has formed a second cluster, where another one expects its member %q. "+
		"To join that one, start it with an empty directory, {Options.NodeID|--node-id} %s and {Options.Seeds|--seeds} %s.%s "+
		"To keep it apart instead, stop that cluster or remove the member there, delete %s, and start it again",
		errs.JoinRefused, c.ID, c.ID, strings.Join(m.othersIn(c.Epoch), ","), writes, m.cluster.store.ClaimPath())
}

// othersIn are the addresses of a few members of e.
func (m *members) othersIn(e *topology.Epoch) []string {
	addrs := m.seeds.addrsIn(e)
	return addrs[:min(len(addrs), 3)]
}

// standingClaim is the reason for which an earlier start has taken the node out of service, or nil.
func (m *members) standingClaim() error {
	if c, ok := m.cluster.store.Claim(); ok && m.cluster.mux != nil && m.cluster.View().foundedAlone() {
		return m.claimed(c)
	}
	return nil
}

// A seed or a member's address may lead to a node with which this one can never work. Both go on serving,
// since neither can tell which is the one to keep, and so no call shows that they are separate stores.

// A misfit is what is wrong with the node at an address.
type misfit int

const (
	foreignSeed   misfit = iota + 1 // a seed is of another cluster
	foreignMember                   // so is the node at a member's address
	twin                            // a seed runs on a copy of this node's directory
)

// misfitAdvice has the choices of package wording.
var misfitAdvice = map[misfit]string{
	foreignSeed: "a seed belongs to another cluster than this directory does: correct {Options.Seeds|--seeds}. " +
		"To leave this cluster and join that one, start with an empty directory",
	foreignMember: "at a member's address answers a node of another cluster. If that member has lost its directory, and was started without seeds, " +
		"it is a cluster of its own: stop it, and start it with an empty directory, its {NodeID|--node-id} and the other nodes as {Seeds|--seeds}",
	twin: "a seed runs under this node's name, on a copy of the same directory, and the two share no writes. " +
		"Keep one, and start the other with an empty directory and a {NodeID|--node-id} of its own",
}

// A sighting is the last handshake that showed a misfit.
type sighting struct {
	misfit misfit
	at     time.Time
}

// A sighting is renewed after askAgainAfter, and forgotten after misfitLasts. Handshakes in between may
// tell nothing, since a node hides its cluster during an inquiry.
const askAgainAfter, misfitLasts = 5 * time.Second, 30 * time.Second

// findMisfits looks at the connections to seeds and members, and logs each misfit when it appears.
func (m *members) findMisfits(v *View, now time.Time) {
	var before map[string]sighting
	if p := m.reported.misfits.Load(); p != nil {
		before = *p
	}
	found := map[string]sighting{}
	look := func(addr string, ifForeign misfit, attrs ...any) {
		if found[addr].misfit != 0 {
			return
		}
		s := m.sight(v, addr, ifForeign, before[addr], now)
		if s.misfit == 0 {
			return
		}
		found[addr] = s
		if s.misfit != before[addr].misfit {
			m.cluster.life.Logger.Error("kvstore: "+wording.Of(misfitAdvice[s.misfit]), attrs...)
		}
	}
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.Peer != nil {
			look(n.Addr, foreignMember, "peer", n.ID, "addr", n.Addr)
		}
	}
	for _, addr := range m.seeds.addrs() {
		look(addr, foreignSeed, "seed", addr)
	}
	m.reported.misfits.Store(&found)
}

// sight judges the node at an address by its last handshake, and gives the zero sighting if it fits.
func (m *members) sight(v *View, addr string, ifForeign misfit, before sighting, now time.Time) sighting {
	p := m.cluster.mux.Peer(addr)
	id := p.Remote()
	switch {
	case errors.Is(p.Err(), transport.ErrWrongCluster), v.foreign(&id):
		return sighting{ifForeign, now}
	case id.Cluster == v.Cluster && id.Node == m.cluster.store.Self.ID && id.Boot != m.cluster.store.Self.Actor:
		return sighting{twin, now}
	case id.Cluster == v.Cluster, now.Sub(before.at) > misfitLasts:
		return sighting{}
	case id.Node == "" && now.Sub(before.at) > askAgainAfter:
		p.Dial()
	}
	return before
}

// Faults tells what is wrong with this node's set-up although it serves, and what helps.
func (c *Cluster) Faults() (faults []error) {
	if c.clocks.wrong.Load() {
		faults = append(faults, errors.New(wrongClock))
	}
	if unfit := c.members.unfit.Load(); unfit != nil {
		faults = append(faults, fmt.Errorf("this node has joined, but will not start again with its options: %w", *unfit))
	}
	if c.Ready() { // Otherwise NotReady has these.
		faults = append(faults, c.members.seeds.notFound()...)
		if c.members.reported.seedsGone.Load() {
			faults = append(faults, wording.Errorf("no seed of this node leads to a member (%s), so a new node with these seeds cannot join; "+
				"set {Options.Seeds|--seeds} to addresses of present members", strings.Join(c.members.seeds.fixed, ", ")))
		}
		if err := c.members.rejected.lately(); err != nil {
			faults = append(faults, wording.Errorf("%w; give all nodes the same {ClusterKey and authorities in TLS|--cluster-key and --tls-ca}, or stop that one", err))
		}
	}
	found := c.members.reported.misfits.Load()
	if found == nil {
		return faults
	}
	addrs := map[misfit][]string{}
	for _, addr := range slices.Sorted(maps.Keys(*found)) {
		kind := (*found)[addr].misfit
		addrs[kind] = append(addrs[kind], addr)
	}
	for _, kind := range slices.Sorted(maps.Keys(addrs)) {
		faults = append(faults, wording.Errorf("%s: "+misfitAdvice[kind], strings.Join(addrs[kind], ", ")))
	}
	return faults
}
