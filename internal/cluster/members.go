package cluster

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

const (
	// inboxLen bounds the queue of messages to the loop; beyond it they are
	// dropped, and both protocols repeat themselves.
	inboxLen = 1024
	// peerIdle is how long a connection to an address outside the cluster is
	// kept after its last use.
	peerIdle = time.Minute
	// busyEvery is how often the agent runs while it has something to do.
	busyEvery = 50 * time.Millisecond
)

// members runs the two state machines of membership: gossip for who is alive, and the
// topology agent for who owns what.
type members struct {
	cluster    *Cluster
	confinedAt time.Time // owned by the loop
	hasLoaded  bool      // this start has loaded restored data
	admitted   bool      // a majority of all voters has made this node ready
	// inbox has capacity inboxLen and is never closed. There is one for all messages because
	// a select picks at random among ready channels, and a seed must give one trace.
	inbox chan inbound
	seeds *seeds

	// Owned by loop.
	gossip      *gossip.Gossip // nil without a listener
	agent       *topology.Agent
	agentClock  pace.DiskClock     // see agentTime
	pending     []topology.Effects // what the agent asked for and the disk has not taken
	unfence     bool               // the agent wants the fence lowered
	learned     time.Time          // when the last epoch was learned, or the node started
	first       *topology.Epoch    // of the cluster that this node may form: see found
	foundAt     time.Time          // when it stops waiting for silent seeds
	askUntil    time.Time          // see mayHaveGrown; zero if there is nobody to ask
	askedGrown  bool
	wasLeaving  bool // an earlier process of this node was on its way out
	trustedAt   time.Time
	desertedAt  time.Time // since when it has seemed to be deserted, or zero
	seedTurn    int       // see askSeedForEpoch
	meeting     meeting
	claim       error                // see standingClaim
	lastUse     map[string]time.Time // of connections, by address
	greeted     []string             // addresses: see greet
	sentMeta    meta
	logSpeed    logSpeed
	volumeFlags byte // see judgeVolume
	reported    reported
	elapsed     elapsed

	// These are for saveIdentity.
	newestChain    atomic.Pointer[[]*topology.Epoch]
	savingIdentity run.Semaphore

	// Read by any goroutine.
	reach     reach
	rejected  rejected
	inquiries inquiries
	states    atomic.Pointer[[]gossip.Member]
	fatal     atomic.Pointer[error] // why the node will never be ready
	denied    atomic.Pointer[error] // why it has not been admitted so far
	waiting   atomic.Pointer[error] // why it has formed no cluster and asks none, so far
	unfit     atomic.Pointer[error] // why its options contradict the cluster that it has joined
	rival     atomic.Pointer[rival]
	departed  atomic.Pointer[time.Time] // when it was last seen to be departing
	settled   chan struct{}             // closed when it is ready, or fatal is set
	settle    sync.Once
	settledAt time.Time // set before that, if it is ready
}

// An inbound is a message of OpGossip or OpTopology. Without an op it is a call of the agent,
// a member that has dialed, or the news that the node at addr knows a newer epoch.
type inbound struct {
	op    replica.Op
	body  []byte
	call  func(now time.Time) topology.Effects
	knock *transport.Identity
	addr  string
	epoch uint64
}

// open sets both machines up from what the directory knows.
func (m *members) open(addr string, chain []*topology.Epoch, state []byte) (err error) {
	me := &m.cluster.store.Self
	m.seeds = newSeeds(m.cluster.cfg.Seeds, addr, m.cluster.ready.Load)
	m.meeting.clusters = map[string][16]byte{}
	m.meeting.memberBoots = map[uint64]bool{}
	m.inquiries.reset()
	m.savingIdentity = run.NewSemaphore(1)
	self := topology.Member{Addr: addr, UID: me.UID, Node: ring.Node{ID: me.ID, Zone: m.cluster.cfg.Zone, DataCenter: m.cluster.cfg.DataCenter, Weight: m.cluster.cfg.Weight}}
	if len(chain) == 0 {
		if chain, err = m.prepareFounding(self); err != nil {
			return err
		}
	}
	if err := m.openAgent(self, chain, state); err != nil {
		return err
	}
	if len(chain) > 0 {
		if err := m.cluster.store.Resume(chain, m.agent.State()); err != nil {
			return err
		}
	}
	if m.cluster.mux != nil {
		m.gossip = gossip.New(gossip.Config{ID: me.ID, Addr: addr, Incarnation: me.Starts, Seeds: m.seeds.addrs(),
			Interval: m.cluster.cfg.GossipInterval, SuspectAfter: m.cluster.cfg.SuspectAfter, Seed: m.cluster.seed(), Meta: m.ownMeta()})
	}
	if len(chain) == 0 {
		m.agent.Join(m.agentTime(run.Now()))
		return nil
	}
	m.askIfGrown(chain[len(chain)-1])
	m.enter()
	v := m.cluster.View()
	m.wasLeaving = v.Self >= 0 && v.Standing(int(v.Self)).Leaving
	m.claim = m.standingClaim()
	if m.claim != nil {
		m.fail(m.claim)
		return nil
	}
	m.checkMembership()
	m.checkReady()
	return nil
}

// receive queues a message for the loop. body is copied. Gossip leaves half of
// the inbox to the others.
func (m *members) receive(op replica.Op, body []byte) {
	if op != replica.OpGossip || len(m.inbox) < inboxLen/2 {
		m.queue(inbound{op: op, body: append([]byte(nil), body...)})
	}
}

// hear tells the loop that the node at addr knows epoch n.
func (m *members) hear(addr string, n uint64) { m.queue(inbound{addr: addr, epoch: n}) }

func (m *members) queue(in inbound) {
	select {
	case m.inbox <- in:
	default:
	}
}

func (m *members) loop() {
	due := run.Now() // the next tick
	// What came during a tick goes before the next one. Else a slow disk, for which a tick may wait,
	// would keep the node from hearing anybody.
	backlog := 0
	for !m.cluster.life.Stopped() && m.claim == nil {
		var err error
		backlog--
		if backlog < 0 && !run.Now().Before(due) {
			err = m.tick()
			due = m.nextTick()
			backlog = len(m.inbox)
		} else if in, none := run.Wait(m.cluster.life.Context(), due, m.inbox); none != nil {
			continue
		} else if err = m.step(in); in.op != replica.OpGossip {
			due = run.Earlier(due, m.nextTick())
		}
		if err != nil {
			m.fail(err)
			m.cluster.ready.Store(false) // without this loop its view of the others stands still
			return
		}
		m.noteChanges()
		m.checkReady()
		m.checkConfined()
	}
}

// step hands one message to its machine.
func (m *members) step(in inbound) error {
	now := run.Now()
	switch {
	case in.op == replica.OpGossip:
		if m.gossips() {
			m.sendGossip(m.gossip.Step(now, in.body))
		}
	case in.knock != nil:
		m.knocked(now, in.knock)
	case len(m.pending) > 0: // dropped: the protocol repeats itself
	case in.call != nil:
		return m.apply(in.call(m.agentTime(now)))
	case in.op == replica.OpTopology:
		if taken, err := m.stepInquiry(now, in.body); taken || !m.heeds(in.body) {
			return err
		}
		return m.apply(m.agent.Step(m.agentTime(now), in.body))
	default:
		m.lastUse[in.addr] = now
		return m.apply(m.agent.Heard(m.agentTime(now), in.addr, in.epoch))
	}
	return nil
}

// tick lets time pass for both machines.
func (m *members) tick() error {
	now := run.Now()
	m.report(now)
	m.seek(now)
	m.meetSeeds(now)
	m.inquire(now)
	if m.gossips() && !now.Before(m.gossip.Next()) {
		m.tickGossip(now)
		m.cluster.clocks.compare()
		m.askSeedForEpoch()
		m.cluster.store.SetExpiredBefore(m.expiredBefore())
		m.noteConnections(now)
		m.closeIdle(now)
	}
	if m.awaitsStarters() {
		m.cluster.clocks.askStarters()
	}
	if err := m.checkRival(); err != nil {
		return err
	}
	if err := m.checkDeserted(now); err != nil {
		return err
	}
	if len(m.pending) > 0 {
		return m.apply()
	}
	if err := m.found(now); err != nil {
		return err
	}
	if err := m.apply(m.agent.Tick(m.agentTime(now))); err != nil {
		return err
	}
	m.noteWhyOutside()
	if err := m.checkOrigin(); err != nil {
		return err
	}
	// An owner takes writes before it has compared its wall clock. If that is fast, a ceiling by it would keep
	// the next start from taking writes for as long (rule: compared-first).
	if !m.cluster.ClockCompared() {
		return nil
	}
	// A disk that hangs keeps the loop here, so that the others take the node for dead.
	if err := m.cluster.store.Clock.Refresh(); !cannotWrite(err) {
		return err
	}
	return nil
}

func (m *members) nextTick() time.Time {
	t := run.Now()
	next := t.Add(m.cluster.cfg.GossipInterval)
	if !m.cluster.ready.Load() || m.agent.Busy() || m.inquiries.anyOpen() || len(m.pending) > 0 {
		next = t.Add(busyEvery)
	}
	if m.gossips() && m.gossip.Next().Before(next) {
		next = m.gossip.Next()
	}
	return next
}

// send is best effort: both protocols repeat themselves.
func (m *members) send(addr string, op replica.Op, body []byte) {
	if m.cluster.mux == nil || m.inquiring(addr) {
		return
	}
	m.lastUse[addr] = run.Now()
	_ = m.cluster.mux.Peer(addr).Send(op, nil, body)
}

// closeIdle closes unused connections to addresses that are neither a member's nor a seed's.
func (m *members) closeIdle(now time.Time) {
	keep := m.seeds.addrs()
	for _, n := range m.cluster.View().Nodes {
		keep = append(keep, n.Addr)
	}
	for addr, used := range m.lastUse {
		if now.Sub(used) > peerIdle && !slices.Contains(keep, addr) {
			m.cluster.mux.Peer(addr).Close()
			delete(m.lastUse, addr)
		}
	}
}

// contacts are the addresses at which other nodes may be: the seeds, and where the members
// were when they joined and when they were last seen.
func (m *members) contacts() []string {
	addrs := m.seeds.addrs()
	if place := m.cluster.store.Place(); place != nil {
		for _, member := range place.Members {
			if member.ID != m.cluster.store.Self.ID && !slices.Contains(addrs, member.Addr) {
				addrs = append(addrs, member.Addr)
			}
		}
	}
	for _, addr := range m.savedAddresses() {
		if !slices.Contains(addrs, addr) {
			addrs = append(addrs, addr)
		}
	}
	return addrs
}
