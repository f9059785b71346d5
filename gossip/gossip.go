package gossip

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Config is what a node brings along. It is copied; slices must not be modified
// afterwards.
type Config struct {
	ID          string   // 1 to MaxIDBytes bytes, unique in the cluster
	Addr        string   // where the others reach this node; 1 to MaxAddrBytes bytes
	Incarnation uint64   // greater at every start: Unix milliseconds of the start, or a persisted counter; 0 is taken as 1
	Seeds       []string // addresses to meet the cluster through, tried for ever
	Meta        []byte   // see SetMeta

	// Interval is the time between two rounds; default 1 s. News needs about
	// 2 + log2(members)/2 rounds; bytes per second are inverse to Interval.
	Interval time.Duration
	// SuspectAfter is how long a member's probes must stay unanswered until it is
	// suspect; default 5 s, and never below 3 Intervals. A suspect that does not
	// refute is dead after another SuspectAfter * max(1, log10(members)). Less finds
	// failures sooner and accuses more often in bad networks.
	SuspectAfter time.Duration

	Seed uint64 // of the node's random choices; mixed with ID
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

// A Message is to be delivered to Addr, or lost: the protocol does not mind
// loss, delay, duplication or reordering. Body belongs to the caller.
type Message struct {
	Addr string
	Body []byte
}

// MaxMembers bounds the table. When it is full the longest-dead member makes
// room for a new one; without a dead one the new one is not learned.
const MaxMembers = 4096

// Gossip is one node's part in the protocol: a state machine without I/O, time
// or threads of its own. The same events in the same order give the same bytes.
// It is not safe for concurrent use: one goroutine owns it.
type Gossip struct {
	config Config
	clock  runningClock
	health localHealth
	random *rand.Rand
	now    time.Time // the caller's time of the running event

	self      *member
	sorted    []*member     // the table: all members by id, this node included
	count     [Dead + 1]int // members by state
	forgotten map[string]bool
	allowed   func(id string) bool // see Restrict; nil allows all

	nextRoundAt     time.Duration // when the next round is due
	indirectProbeAt time.Duration // when unanswered probes go to helpers; 0: nothing to check

	probeOrder []*member // who is probed next, a shuffled table; may hold gone ones
	probing    []*member // members with an unanswered probe
	relays     []relayedProbe

	updates  []*member // what is told first, see news.go
	digestAt int       // where in sorted the next digest goes on
	foundAt  int       // where in sorted the last entry was about
	changed  []*member
	accused  bool // since the last round somebody held this node for suspect or dead

	out     []Message
	metrics Metrics
}

// New returns a node that knows itself only. It panics when ID, Addr or Meta
// break the limits of Config: the caller checks what comes from outside.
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
		config:    c,
		random:    rand.New(rand.NewPCG(c.Seed, h.Sum64())),
		forgotten: map[string]bool{},
	}
	g.self = &member{
		id: c.ID, version: version{incarnation: max(c.Incarnation, 1), heartbeat: 1, state: Alive},
		bodyAt: 1, memberBody: memberBody{c.Addr, slices.Clone(c.Meta)},
	}
	g.insert(g.self)
	return g
}

// Tick runs what is due at now and returns what to send. Calling it before Next
// does no harm.
func (g *Gossip) Tick(now time.Time) []Message {
	g.advanceClock(now)
	if g.indirectProbeAt > 0 && g.clock.elapsed >= g.indirectProbeAt {
		g.indirectProbeAt = 0
		g.sendIndirectProbes()
	}
	if g.clock.elapsed >= g.nextRoundAt {
		g.runRound()
	}
	return g.takeOutgoing()
}

// Next returns when Tick wants to run, by the caller's clock. Any event may move
// it; before the first event it is the zero time, that is: at once.
func (g *Gossip) Next() time.Time {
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

// advanceClock begins an event.
func (g *Gossip) advanceClock(now time.Time) {
	g.now = now
	limit := max(g.clock.elapsed, g.nextDeadline()+g.config.interval()/2)
	if g.health.off {
		limit = 1<<63 - 1
	}
	if g.clock.advance(now, limit) {
		g.health.lostTime = true
	}
}

func (g *Gossip) runRound() {
	g.self.heartbeat++
	g.self.seen = g.now
	g.evaluateProbes()
	g.expireSuspects()

	first := g.nextProbeTarget()
	if first != nil {
		g.ping(first, digestBytes)
	}
	if second := g.randomMember(first); second != nil {
		g.ping(second, shortDigestBytes)
	}
	g.pingDead()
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

// pingDead now and then greets a dead member, so that both sides of a healed
// partition meet again: the rate grows with the share of the dead.
func (g *Gossip) pingDead() {
	dead := g.count[Dead]
	if dead == 0 || g.random.IntN(len(g.sorted)) >= dead {
		return
	}
	nth := g.random.IntN(dead)
	for _, m := range g.sorted {
		if m.state != Dead {
			continue
		}
		if nth == 0 {
			g.ping(m, digestBytes)
			return
		}
		nth--
	}
}

// seedsPerRound bounds how many seeds a lonely node asks in one round.
const seedsPerRound = 3

// pingSeeds keeps asking the seeds: a node that knows no living peer every round,
// others now and then, in case the seed belongs to a part never met.
func (g *Gossip) pingSeeds() {
	seeds := g.config.Seeds
	n := min(seedsPerRound, len(seeds))
	if g.count[Alive] > 1 {
		if g.random.IntN(len(g.sorted)) >= len(seeds) {
			return
		}
		n = 1
	}
	if n == 0 {
		return
	}
	for i, at := 0, g.random.IntN(len(seeds)); i < n; i++ {
		if addr := seeds[(at+i)%len(seeds)]; !g.hasLiveMemberAt(addr) {
			g.send(addr, g.appendDigest(g.newMessage(kindPing, 0, ""), digestBytes, nil))
		}
	}
}

// hasLiveMemberAt reports whether addr is this node's or that of a live member.
func (g *Gossip) hasLiveMemberAt(addr string) bool {
	for _, m := range g.sorted {
		if m.addr == addr && m.state == Alive {
			return true
		}
	}
	return false
}

// SetMeta replaces this node's meta, which the others learn like any news.
// It is copied. It fails, changing nothing, when meta exceeds MaxMetaBytes. Every change costs
// each member one message of this size, so leave seconds between changes.
func (g *Gossip) SetMeta(meta []byte) error {
	if len(meta) > MaxMetaBytes {
		return errMeta
	}
	g.markChanged(g.self)
	g.self.meta = slices.Clone(meta)
	g.self.heartbeat++
	g.self.bodyAt = g.self.heartbeat
	return nil
}

// Greet returns what tells the node at addr of this one now, as if it were a seed.
func (g *Gossip) Greet(now time.Time, addr string) []Message {
	g.advanceClock(now)
	g.send(addr, g.appendDigest(g.newMessage(kindPing, 0, ""), digestBytes, nil))
	return g.takeOutgoing()
}

// SetSeeds replaces the addresses to meet the cluster through. The slice is kept.
func (g *Gossip) SetSeeds(seeds []string) { g.config.Seeds = seeds }

// Forget removes a member for good: what is still told about the id, and what it
// tells itself, is ignored from now on. The node's own id cannot be forgotten.
func (g *Gossip) Forget(id string) {
	if id == g.self.id {
		return
	}
	g.forgotten[strings.Clone(id)] = true
	if m := g.find([]byte(id)); m != nil {
		g.remove(m)
	}
}

// Restrict removes the members that allowed refuses, and ignores news of them until it is
// called again. Unlike with Forget, their ids can be used again.
func (g *Gossip) Restrict(allowed func(id string) bool) {
	g.allowed = allowed
	for _, m := range slices.Clone(g.sorted) {
		if m != g.self && !allowed(m.id) {
			g.remove(m)
		}
	}
}

func (g *Gossip) ignores(id []byte) bool {
	return g.forgotten[string(id)] || (g.allowed != nil && !g.allowed(string(id)))
}

// Members returns all known members, this node included, by id.
func (g *Gossip) Members() []Member {
	s := make([]Member, len(g.sorted))
	for i, m := range g.sorted {
		s[i] = m.snapshot()
	}
	return s
}

// Changes returns the members that changed since the last call, in the order of
// their first change, and forgets them.
func (g *Gossip) Changes() []Change {
	var s []Change
	for _, m := range g.changed {
		if !m.removed {
			s = append(s, Change{m.snapshot(), m.before})
		}
		m.changed = false
	}
	g.changed = g.changed[:0]
	return s
}

// markChanged remembers that m is about to change.
func (g *Gossip) markChanged(m *member) {
	if !m.changed {
		m.changed = true
		m.before = m.state
		g.changed = append(g.changed, m)
	}
}

// position returns where id is in sorted, or would be.
func (g *Gossip) position(id []byte) (at int, found bool) {
	return slices.BinarySearchFunc(g.sorted, id, func(m *member, id []byte) int {
		switch {
		case m.id < string(id): // compares without allocating
			return -1
		case m.id == string(id):
			return 0
		}
		return 1
	})
}

// find returns the member with that id, or nil. Digests go through the table in
// order, so the members after the one found last are tried first.
func (g *Gossip) find(id []byte) *member {
	for i := g.foundAt; i < min(g.foundAt+4, len(g.sorted)); i++ {
		if m := g.sorted[i]; m.id == string(id) {
			g.foundAt = i
			return m
		}
	}
	i, found := g.position(id)
	if !found {
		return nil
	}
	g.foundAt = i
	return g.sorted[i]
}

// insert adds m to the table.
func (g *Gossip) insert(m *member) {
	i, _ := g.position([]byte(m.id))
	g.sorted = slices.Insert(g.sorted, i, m)
	g.count[m.state]++
}

// remove takes m out of the table; the lists drop it when they come to it.
func (g *Gossip) remove(m *member) {
	i, _ := g.position([]byte(m.id))
	g.sorted = slices.Delete(g.sorted, i, i+1)
	g.count[m.state]--
	m.removed = true
	gone := func(m *member) bool { return m.removed }
	g.probeOrder = slices.DeleteFunc(g.probeOrder, gone)
	g.probing = slices.DeleteFunc(g.probing, gone)
	g.updates = slices.DeleteFunc(g.updates, gone)
	g.changed = slices.DeleteFunc(g.changed, gone)
}

// newMessage begins a message.
func (g *Gossip) newMessage(k kind, nonce uint64, about string) []byte {
	s := g.self
	return appendHeader(make([]byte, 0, 256), &header{
		kind: k, nonce: nonce, members: uint64(len(g.sorted)), about: []byte(about),
		from: entry{id: []byte(s.id), addr: []byte(s.addr), version: s.version, bodyAt: s.bodyAt},
	})
}

func (g *Gossip) send(addr string, body []byte) {
	g.metrics.MessagesOut++
	g.metrics.BytesOut += uint64(len(body))
	g.out = append(g.out, Message{addr, body})
}

// takeOutgoing ends an event.
func (g *Gossip) takeOutgoing() []Message {
	out := g.out
	g.out = nil
	return out
}

// Metrics is a snapshot of a node's counters.
type Metrics struct {
	MessagesIn, MessagesOut uint64
	BytesIn, BytesOut       uint64
	Rejected                uint64 // messages and entries refused: malformed, implausible, from forgotten members
	Refutations             uint64 // how often this node took a new incarnation because it was accused
	Health                  int    // 0: this node trusts itself; up to 3: it gives the others up to 4 times the time
	Alive, Suspect, Dead    int
}

// Metrics returns the counters since New.
func (g *Gossip) Metrics() Metrics {
	m := g.metrics
	m.Health = g.health.score
	m.Alive = g.count[Alive]
	m.Suspect = g.count[Suspect]
	m.Dead = g.count[Dead]
	return m
}

// String prints the snapshot as one line.
func (m Metrics) String() string {
	return fmt.Sprintf("alive %d, suspect %d, dead %d, health %d, in %d (%d B), out %d (%d B), rejected %d, refutations %d",
		m.Alive, m.Suspect, m.Dead, m.Health, m.MessagesIn, m.BytesIn, m.MessagesOut, m.BytesOut, m.Rejected, m.Refutations)
}
