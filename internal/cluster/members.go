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
	// peerIdleTimeout is how long a connection to an address outside the cluster is
	// kept after its last use.
	peerIdleTimeout = time.Minute
	// busyTickInterval is how often the agent runs while it has something to do.
	busyTickInterval = 50 * time.Millisecond
)

// membership runs the two state machines of membership: gossip for who is alive, and the
// topology agent for who owns what.
type membership struct {
	cluster    *Cluster
	confinedAt time.Time // owned by the loop
	hasLoaded  bool      // this start has loaded restored data
	admitted   bool      // a majority of all voters has made this node ready
	// inbox has capacity inboxLen and is never closed. There is one for all messages because
	// a select picks at random among ready channels, and a seed must give one trace.
	inbox chan loopEvent
	seeds *seedList

	// Owned by loop.
	gossip             *gossip.Gossip // nil without a listener
	agent              *topology.Agent
	agentClock         pace.DiskClock     // see agentTime
	pending            []topology.Effects // what the agent asked for and the disk has not taken
	unfence            bool               // the agent wants the fence lowered
	epochLearnedAt     time.Time          // when the last epoch was learned, or the node started
	firstEpoch         *topology.Epoch    // of the cluster that this node may form: see found
	bootstrapAt        time.Time          // when it stops waiting for silent seeds
	growthCheckUntil   time.Time          // see mayHaveGrown; zero if there is nobody to ask
	growthCheckSent    bool
	wasLeaving         bool // an earlier process of this node was on its way out
	trustedAt          time.Time
	abandonedAt        time.Time // since when it has seemed to be deserted, or zero
	nextSeed           int       // see askSeedForEpoch
	discovery          seedDiscovery
	claimErr           error                // see savedClaimError
	lastUse            map[string]time.Time // of connections, by address
	restartAnnouncedTo []string             // addresses: see greet
	sentMeta           gossipMeta
	slowWAL            slowWALDetector
	volumeFlags        byte // see currentVolumeFlags
	reported           reportedProblems
	elapsed            monotonicTime

	// These are for saveIdentity.
	newestChain    atomic.Pointer[[]*topology.Epoch]
	savingIdentity run.Semaphore

	// Read by any goroutine.
	reach          reachability
	rejected       rejectionLog
	inquiries      epochInquiries
	gossipSnapshot atomic.Pointer[[]gossip.Member]
	fatal          atomic.Pointer[error] // why the node will never be ready
	denied         atomic.Pointer[error] // why it has not been admitted so far
	waiting        atomic.Pointer[error] // why it has formed no cluster and asks none, so far
	optionsErr     atomic.Pointer[error] // why its options contradict the cluster that it has joined
	duplicate      atomic.Pointer[duplicateError]
	departedAt     atomic.Pointer[time.Time] // when it was last seen to be departing
	startupDone    chan struct{}             // closed when it is ready, or fatal is set
	startupOnce    sync.Once
	readyAt        time.Time // set before that, if it is ready
}

// An loopEvent is a message of OpGossip or OpTopology. Without an op it is a call of the agent,
// a member that has dialed, or the news that the node at addr knows a newer epoch.
type loopEvent struct {
	op       replica.Op
	body     []byte
	call     func(now time.Time) topology.Effects
	dialedBy *transport.Identity
	addr     string
	epoch    uint64
}

// open sets both machines up from what the directory knows.
func (m *membership) open(addr string, chain []*topology.Epoch, state []byte) (err error) {
	me := &m.cluster.store.Self
	m.seeds = newSeeds(m.cluster.cfg.Seeds, addr, m.cluster.ready.Load)
	m.discovery.clusters = map[string][16]byte{}
	m.discovery.memberBoots = map[uint64]bool{}
	m.inquiries.reset()
	m.savingIdentity = run.NewSemaphore(1)
	self := topology.Member{Addr: addr, UID: me.UID, Node: ring.Node{ID: me.ID, Zone: m.cluster.cfg.Zone, DataCenter: m.cluster.cfg.DataCenter, Weight: m.cluster.cfg.Weight}}
	if len(chain) == 0 {
		if chain, err = m.prepareBootstrap(self); err != nil {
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
			Interval: m.cluster.cfg.GossipInterval, SuspectAfter: m.cluster.cfg.SuspectAfter, Seed: m.cluster.randomSeed(), Meta: m.ownMeta()})
	}
	if len(chain) == 0 {
		m.agent.Join(m.agentTime(run.Now()))
		return nil
	}
	m.startGrowthCheck(chain[len(chain)-1])
	m.publishNewEpoch()
	v := m.cluster.View()
	m.wasLeaving = v.Self >= 0 && v.Standing(int(v.Self)).Leaving
	m.claimErr = m.savedClaimError()
	if m.claimErr != nil {
		m.setFatalError(m.claimErr)
		return nil
	}
	m.checkMembership()
	m.checkReady()
	return nil
}

// receive queues a message for the loop. body is copied. Gossip leaves half of
// the inbox to the others.
func (m *membership) receive(op replica.Op, body []byte) {
	if op != replica.OpGossip || len(m.inbox) < inboxLen/2 {
		m.enqueue(loopEvent{op: op, body: append([]byte(nil), body...)})
	}
}

// notePeerEpoch tells the loop that the node at addr knows epoch n.
func (m *membership) notePeerEpoch(addr string, n uint64) { m.enqueue(loopEvent{addr: addr, epoch: n}) }

func (m *membership) enqueue(in loopEvent) {
	select {
	case m.inbox <- in:
	default:
	}
}

func (m *membership) loop() {
	due := run.Now() // the next tick
	// What came during a tick goes before the next one. Else a slow disk, for which a tick may wait,
	// would keep the node from hearing anybody.
	backlog := 0
	for !m.cluster.life.Stopped() && m.claimErr == nil {
		var err error
		backlog--
		if backlog < 0 && !run.Now().Before(due) {
			err = m.tick()
			due = m.nextTick()
			backlog = len(m.inbox)
		} else if in, none := run.Wait(m.cluster.life.Context(), due, m.inbox); none != nil {
			continue
		} else if err = m.handleEvent(in); in.op != replica.OpGossip {
			due = run.Earlier(due, m.nextTick())
		}
		if err != nil {
			m.setFatalError(err)
			m.cluster.ready.Store(false) // without this loop its view of the others stands still
			return
		}
		m.applyGossipChanges()
		m.checkReady()
		m.updateConfinement()
	}
}

// handleEvent hands one message to its machine.
func (m *membership) handleEvent(in loopEvent) error {
	now := run.Now()
	switch {
	case in.op == replica.OpGossip:
		if m.isGossiping() {
			m.sendGossip(m.gossip.Step(now, in.body))
		}
	case in.dialedBy != nil:
		m.handleInboundConn(now, in.dialedBy)
	case len(m.pending) > 0: // dropped: the protocol repeats itself
	case in.call != nil:
		return m.applyEffects(in.call(m.agentTime(now)))
	case in.op == replica.OpTopology:
		if taken, err := m.handleInquiryReply(now, in.body); taken || !m.acceptsTopologyMessage(in.body) {
			return err
		}
		return m.applyEffects(m.agent.Step(m.agentTime(now), in.body))
	default:
		m.lastUse[in.addr] = now
		return m.applyEffects(m.agent.Heard(m.agentTime(now), in.addr, in.epoch))
	}
	return nil
}

// tick lets time pass for both machines.
func (m *membership) tick() error {
	now := run.Now()
	m.logProblems(now)
	m.checkReachability(now)
	m.discoverSeedClusters(now)
	m.tickInquiries(now)
	if m.isGossiping() && !now.Before(m.gossip.Next()) {
		m.tickGossip(now)
		m.cluster.clocks.pollClocks()
		m.askSeedForEpoch()
		m.cluster.store.SetExpiredBefore(m.expiredBefore())
		m.noteConnections(now)
		m.closeIdle(now)
	}
	if m.awaitsStartingVoters() {
		m.cluster.clocks.pollStartingVoters()
	}
	if err := m.retireIfDuplicate(); err != nil {
		return err
	}
	if err := m.checkAbandoned(now); err != nil {
		return err
	}
	if len(m.pending) > 0 {
		return m.applyEffects()
	}
	if err := m.bootstrapCluster(now); err != nil {
		return err
	}
	if err := m.applyEffects(m.agent.Tick(m.agentTime(now))); err != nil {
		return err
	}
	m.recordWhyNotMember()
	if err := m.checkOrigin(); err != nil {
		return err
	}
	// An owner takes writes before it has compared its wall clock. If that is fast, a ceiling by it would keep
	// the next start from taking writes for as long (rule: compared-first).
	if !m.cluster.ClockCompared() {
		return nil
	}
	// A disk that hangs keeps the loop here, so that the others take the node for dead.
	if err := m.cluster.store.Clock.Refresh(); !isDiskUnwritable(err) {
		return err
	}
	return nil
}

func (m *membership) nextTick() time.Time {
	t := run.Now()
	next := t.Add(m.cluster.cfg.GossipInterval)
	if !m.cluster.ready.Load() || m.agent.Busy() || m.inquiries.anyOpen() || len(m.pending) > 0 {
		next = t.Add(busyTickInterval)
	}
	if m.isGossiping() && m.gossip.Next().Before(next) {
		next = m.gossip.Next()
	}
	return next
}

// send is best effort: both protocols repeat themselves.
func (m *membership) send(addr string, op replica.Op, body []byte) {
	if m.cluster.mux == nil || m.isInquiryOnly(addr) {
		return
	}
	m.lastUse[addr] = run.Now()
	_ = m.cluster.mux.Peer(addr).Send(op, nil, body)
}

// closeIdle closes unused connections to addresses that are neither a member's nor a seed's.
func (m *membership) closeIdle(now time.Time) {
	keep := m.seeds.addrs()
	for _, n := range m.cluster.View().Nodes {
		keep = append(keep, n.Addr)
	}
	for addr, used := range m.lastUse {
		if now.Sub(used) > peerIdleTimeout && !slices.Contains(keep, addr) {
			m.cluster.mux.Peer(addr).Close()
			delete(m.lastUse, addr)
		}
	}
}

// contactAddrs are the addresses at which other nodes may be: the seeds, and where the members
// were when they joined and when they were last seen.
func (m *membership) contactAddrs() []string {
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
