package gossip

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"time"
)

// Config configures a Gossip. New copies the struct, but its slices must not be modified afterwards.
type Config struct {
	// ID names this node. It must be unique in the cluster and have 1 to MaxIDBytes bytes.
	ID string
	// Addr is the address at which peers reach this node. It must have 1 to MaxAddrBytes bytes.
	Addr string
	// Incarnation must be greater at every start. Use the start time in Unix milliseconds, or a persisted counter.
	// Zero is treated as 1.
	Incarnation uint64
	// Seeds are the addresses used to discover the cluster. They are retried indefinitely.
	Seeds []string
	// Meta is the node's initial metadata: up to MaxMetaBytes opaque bytes that gossip spreads to all members.
	Meta []byte

	// Interval is the time between rounds. The default is 1 s. An update spreads in about 2 + log2(members)/2
	// rounds. Bandwidth is inversely proportional to Interval.
	Interval time.Duration
	// SuspectAfter is how long probes must go unanswered before a member is suspected. The default is 5 s, and the
	// minimum is 3 Intervals. A suspect that does not refute the suspicion is declared dead after another
	// SuspectAfter * max(1, log10(members)). A lower value detects failures sooner, but causes more false
	// suspicions on bad networks.
	SuspectAfter time.Duration

	// Seed is combined with ID to seed the node's random choices.
	Seed uint64
}

const (
	defaultInterval     = time.Second
	defaultSuspectAfter = 5 * time.Second
)

func (c *Config) interval() time.Duration {
	if c.Interval <= 0 {
		return defaultInterval
	}
	return c.Interval
}

func (c *Config) suspectAfter() time.Duration {
	d := c.SuspectAfter
	if d <= 0 {
		d = defaultSuspectAfter
	}
	return max(d, 3*c.interval())
}

// A Message is a packet that the caller should send to Addr. The protocol tolerates loss, delay, duplication and
// reordering. Body belongs to the caller.
type Message struct {
	Addr string
	Body []byte
}

// MaxMembers limits the size of the member table. When the table is full, a new member replaces the member that has
// been dead longest. If no member is dead, the new member is ignored.
const MaxMembers = 4096

// Gossip runs the protocol for one node. It is a deterministic state machine without I/O, clock or goroutines: the
// same events in the same order produce the same bytes. It is not safe for concurrent use.
type Gossip struct {
	config Config
	clock  runningClock
	health localHealth
	random *rand.Rand
	// now is the time that the caller passed with the tick or message being handled.
	now time.Time

	self *member
	// members is the member table, sorted by ID. It includes this node.
	members []*member
	// countByState holds the number of members in each state.
	countByState [Dead + 1]int
	// allowed reports whether a node ID may be in the member table. If it is nil, all IDs are allowed.
	allowed func(id string) bool

	nextRoundAt time.Duration
	// indirectProbeAt is when this node will ask other members to ping the peers that have not answered it. It is 0
	// if nothing is scheduled.
	indirectProbeAt time.Duration

	// probeOrder is the shuffled queue of members to probe next.
	probeOrder []*member
	// probing lists the members with an unanswered probe.
	probing []*member
	relays  []relayedProbe

	// updates lists the recently changed members, which are gossiped first.
	updates []*member
	// nextDigestIndex is the index of the first member to list in the next ping. Successive pings cycle through the member
	// table.
	nextDigestIndex int
	// lastLookupIndex is the index in the member table at which the last lookup succeeded. The next lookup starts there.
	lastLookupIndex int
	changed         []*member
	// suspectedByPeer is set if a peer has reported this node as suspect or dead since the last round.
	suspectedByPeer bool

	out     []Message
	metrics Metrics
}

// New returns a node that knows only itself. It panics if ID, Addr or Meta violates the limits in Config, so the
// caller must validate external input.
func New(c Config) *Gossip {
	switch {
	case len(c.ID) == 0 || len(c.ID) > MaxIDBytes:
		panic("gossip: Config.ID must have 1 to 128 bytes")
	case len(c.Addr) == 0 || len(c.Addr) > MaxAddrBytes:
		panic("gossip: Config.Addr must have 1 to 255 bytes")
	case len(c.Meta) > MaxMetaBytes:
		panic("gossip: Config.Meta must not exceed 512 bytes")
	}
	h := fnv.New64a()
	h.Write([]byte(c.ID))
	g := &Gossip{
		config: c,
		random: rand.New(rand.NewPCG(c.Seed, h.Sum64())),
	}
	g.self = &member{
		id: c.ID, version: version{incarnation: max(c.Incarnation, 1), heartbeat: 1, state: Alive},
		bodyAt: 1, addrAndMeta: addrAndMeta{c.Addr, slices.Clone(c.Meta)},
	}
	g.insertMember(g.self)
	return g
}

// Tick runs the timers that are due and returns the messages to send. Calling it early is harmless.
func (g *Gossip) Tick(now time.Time) []Message {
	g.advanceClock(now)
	if g.indirectProbeAt > 0 && g.clock.elapsed >= g.indirectProbeAt {
		g.indirectProbeAt = 0
		g.sendIndirectProbes()
	}
	if g.clock.elapsed >= g.nextRoundAt {
		g.runGossipRound()
	}
	return g.takeOutgoing()
}

// Next returns when Tick should be called, by the caller's clock. The result may change with every tick or message.
// A new Gossip returns the zero time, which means immediately.
func (g *Gossip) Next() (nextTickAt time.Time) {
	if !g.clock.started {
		return time.Time{}
	}
	return g.clock.last.Add(max(0, g.nextDeadline()-g.clock.elapsed))
}

func (g *Gossip) nextDeadline() time.Duration {
	if g.indirectProbeAt > 0 {
		return min(g.indirectProbeAt, g.nextRoundAt)
	}
	return g.nextRoundAt
}

// advanceClock updates the time before a tick or message is handled, and detects whether the process has stalled.
func (g *Gossip) advanceClock(now time.Time) {
	g.now = now
	limit := max(g.clock.elapsed, g.nextDeadline()+g.config.interval()/2)
	if g.health.disabled {
		limit = 1<<63 - 1
	}
	if g.clock.advance(now, limit) {
		g.health.lostTime = true
	}
}

func (g *Gossip) runGossipRound() {
	g.self.heartbeat++
	g.self.seen = g.now
	g.finishProbeRound()
	g.expireSuspects()

	first := g.nextProbeTarget()
	if first != nil {
		g.ping(first, maxDigestBytes)
	}
	if second := g.randomMember(first); second != nil {
		g.ping(second, maxShortDigestBytes)
	}
	g.maybePingDeadMember()
	g.pingSeeds()
	for _, m := range g.probing {
		if m.sentAt != g.clock.elapsed {
			g.ping(m, 0)
		}
	}

	interval := g.config.interval()
	g.nextRoundAt = g.clock.elapsed + interval*9/10 + time.Duration(g.random.Int64N(int64(interval)/5+1))
	if len(g.probing) > 0 {
		g.indirectProbeAt = g.clock.elapsed + interval/2
	}
}

// maybePingDeadMember occasionally pings a dead member, so that the sides of a healed network partition find each other. The
// rate grows with the fraction of dead members.
func (g *Gossip) maybePingDeadMember() {
	dead := g.countByState[Dead]
	if dead == 0 || g.random.IntN(len(g.members)) >= dead {
		return
	}
	nth := g.random.IntN(dead)
	for _, m := range g.members {
		if m.state != Dead {
			continue
		}
		if nth == 0 {
			g.ping(m, maxDigestBytes)
			return
		}
		nth--
	}
}

// seedsPerRound limits how many seeds a node without live peers pings in one round.
const seedsPerRound = 3

// pingSeeds pings seeds in every round while this node knows no live peer. Otherwise it pings a seed occasionally,
// in case the seed belongs to an undiscovered part of the cluster.
func (g *Gossip) pingSeeds() {
	seeds := g.config.Seeds
	n := min(seedsPerRound, len(seeds))
	if g.countByState[Alive] > 1 {
		if g.random.IntN(len(g.members)) >= len(seeds) {
			return
		}
		n = 1
	}
	if n == 0 {
		return
	}
	for i, at := 0, g.random.IntN(len(seeds)); i < n; i++ {
		if addr := seeds[(at+i)%len(seeds)]; !g.hasLiveMemberAt(addr) {
			g.send(addr, g.appendDigest(g.newMessage(kindPing, 0, ""), maxDigestBytes, nil))
		}
	}
}

// hasLiveMemberAt reports whether addr belongs to this node or to another live member.
func (g *Gossip) hasLiveMemberAt(addr string) bool {
	return slices.ContainsFunc(g.members, func(m *member) bool { return m.addr == addr && m.state == Alive })
}

// SetMeta replaces this node's metadata with a copy of meta, which then spreads by gossip. It returns an error and
// changes nothing if meta exceeds MaxMetaBytes. Every change costs each member one message of this size, so leave a
// few seconds between changes.
func (g *Gossip) SetMeta(meta []byte) error {
	if len(meta) > MaxMetaBytes {
		return errMetaTooLarge
	}
	g.markChanged(g.self)
	g.self.meta = slices.Clone(meta)
	g.self.heartbeat++
	g.self.bodyAt = g.self.heartbeat
	return nil
}

// Greet returns the messages that introduce this node to the node at addrToPing, as if that node were a seed.
func (g *Gossip) Greet(now time.Time, addrToPing string) []Message {
	g.advanceClock(now)
	g.send(addrToPing, g.appendDigest(g.newMessage(kindPing, 0, ""), maxDigestBytes, nil))
	return g.takeOutgoing()
}

// SetSeeds replaces the addresses used to discover the cluster. It retains the slice.
func (g *Gossip) SetSeeds(seeds []string) { g.config.Seeds = seeds }

// Restrict removes the members for which allowed returns false, and ignores updates about them until Restrict is
// called again.
func (g *Gossip) Restrict(allowed func(id string) bool) {
	g.allowed = allowed
	for _, m := range slices.Clone(g.members) {
		if m != g.self && !allowed(m.id) {
			g.removeMember(m)
		}
	}
}

func (g *Gossip) isIgnored(id []byte) bool {
	return g.allowed != nil && !g.allowed(string(id))
}

// Members returns all known members, including this node, sorted by ID.
func (g *Gossip) Members() []Member {
	s := make([]Member, len(g.members))
	for i, m := range g.members {
		s[i] = m.snapshot()
	}
	return s
}

// Changes returns the members that have changed since the last call, in the order of their first change.
func (g *Gossip) Changes() []Change {
	var s []Change
	for _, m := range g.changed {
		s = append(s, Change{m.snapshot(), m.before})
		m.changed = false
	}
	g.changed = g.changed[:0]
	return s
}

// markChanged queues m for the next call of Changes. It must be called before m is modified.
func (g *Gossip) markChanged(m *member) {
	if !m.changed {
		m.changed = true
		m.before = m.state
		g.changed = append(g.changed, m)
	}
}

// searchMembers returns the index of id in the member table, or the index at which it would be inserted.
func (g *Gossip) searchMembers(id []byte) (at int, found bool) {
	return slices.BinarySearchFunc(g.members, id, func(m *member, id []byte) int {
		switch {
		case m.id < string(id): // This conversion does not allocate.
			return -1
		case m.id == string(id):
			return 0
		}
		return 1
	})
}

// findMember returns the member with the given ID, or nil. Digests list members in sorted order, so it first tries
// the entries that follow the previous result.
func (g *Gossip) findMember(id []byte) *member {
	for i := g.lastLookupIndex; i < min(g.lastLookupIndex+4, len(g.members)); i++ {
		if m := g.members[i]; m.id == string(id) {
			g.lastLookupIndex = i
			return m
		}
	}
	i, found := g.searchMembers(id)
	if !found {
		return nil
	}
	g.lastLookupIndex = i
	return g.members[i]
}

// insertMember adds m to the table.
func (g *Gossip) insertMember(m *member) {
	i, _ := g.searchMembers([]byte(m.id))
	g.members = slices.Insert(g.members, i, m)
	g.countByState[m.state]++
}

// removeMember deletes m from the member table and from all queues.
func (g *Gossip) removeMember(m *member) {
	i, _ := g.searchMembers([]byte(m.id))
	g.members = slices.Delete(g.members, i, i+1)
	g.countByState[m.state]--
	gone := func(other *member) bool { return other == m }
	g.probeOrder = slices.DeleteFunc(g.probeOrder, gone)
	g.probing = slices.DeleteFunc(g.probing, gone)
	g.updates = slices.DeleteFunc(g.updates, gone)
	g.changed = slices.DeleteFunc(g.changed, gone)
}

// newMessage returns a buffer that contains a message header.
func (g *Gossip) newMessage(k messageKind, nonce uint64, probeTargetID string) []byte {
	s := g.self
	return appendHeader(make([]byte, 0, 256), &header{
		kind: k, nonce: nonce, members: uint64(len(g.members)), about: []byte(probeTargetID),
		from: entry{id: []byte(s.id), addr: []byte(s.addr), version: s.version, bodyAt: s.bodyAt},
	})
}

func (g *Gossip) send(addr string, body []byte) {
	g.metrics.MessagesOut++
	g.metrics.BytesOut += uint64(len(body))
	g.out = append(g.out, Message{addr, body})
}

// takeOutgoing returns the queued messages and empties the queue.
func (g *Gossip) takeOutgoing() []Message {
	out := g.out
	g.out = nil
	return out
}

// Metrics is a snapshot of a node's counters.
type Metrics struct {
	MessagesIn, MessagesOut uint64
	BytesIn, BytesOut       uint64
	// Rejected counts the messages and entries that were malformed, implausible, or from members that Restrict excludes.
	Rejected uint64
	// Refutations counts how often this node has raised its incarnation to override false gossip about itself, such
	// as being suspected.
	Refutations uint64
	// Health is the local health score, from 0 (healthy) to 3. Timeouts are multiplied by 1 + Health.
	Health               int
	Alive, Suspect, Dead int
}

// Metrics returns the counters since New.
func (g *Gossip) Metrics() Metrics {
	m := g.metrics
	m.Health = g.health.score
	m.Alive = g.countByState[Alive]
	m.Suspect = g.countByState[Suspect]
	m.Dead = g.countByState[Dead]
	return m
}

// String prints the snapshot as one line.
func (m Metrics) String() string {
	return fmt.Sprintf("alive %d, suspect %d, dead %d, health %d, in %d (%d B), out %d (%d B), rejected %d, refutations %d",
		m.Alive, m.Suspect, m.Dead, m.Health, m.MessagesIn, m.BytesIn, m.MessagesOut, m.BytesOut, m.Rejected, m.Refutations)
}
