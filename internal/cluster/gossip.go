package cluster

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// meta is what a node says of itself in gossip. Later versions may append to it.
//
//	epoch 8 | UID 8 | flags 1
type meta []byte

const metaLen = 17

const (
	flagReplacing = 1 << iota // see store.Damage.Replacing
	flagDegraded              // see logSpeed
	flagFormat2               // it reads epochs of that format, and can move data
	flagFormat3               // it reads those too, and keeps ballots
	flagStrips                // it compares and purges stripped values: see expiredBefore
	flagFormat4               // it reads those too, and knows standbys
	flagFull                  // its volume is too full for values
	flagSlowSyncs             // see pace.SyncTime; unlike flagDegraded it needs no writes of callers
)

func (b meta) has(flag byte) bool { return len(b) >= metaLen && b[metaLen-1]&flag != 0 }

// isOf reports whether b is of the directory uid, and not of another under the same name.
func (b meta) isOf(uid uint64) bool { return len(b) < 16 || word(b, 1) == uid }

func (m *members) ownMeta() meta {
	var epoch uint64
	if place := m.cluster.store.Place(); place != nil {
		epoch = place.Number
	}
	var flags byte
	if m.cluster.Reads(2) {
		flags |= flagFormat2
	}
	if m.cluster.Reads(3) {
		flags |= flagFormat3 | flagStrips
	}
	if m.cluster.Reads(4) {
		flags |= flagFormat4
	}
	if m.cluster.store.Damage.Replacing() {
		flags |= flagReplacing
	}
	if m.logSpeed.degraded {
		flags |= flagDegraded
	}
	flags |= m.volumeFlags
	return append(words(epoch, m.cluster.store.Self.UID), flags)
}

// advertise has gossip spread this node's meta if it has changed.
func (m *members) advertise() {
	if b := m.ownMeta(); !bytes.Equal(b, m.sentMeta) {
		m.sentMeta = b
		_ = m.gossip.SetMeta(b) // metaLen is within its limit
	}
}

// gossips reports whether this node takes part in gossip. Only members do: a node that was
// refused must not be taken for the member whose name it has.
func (m *members) gossips() bool {
	v := m.cluster.View()
	return m.gossip != nil && v != nil && v.Self >= 0
}

func (m *members) tickGossip(now time.Time) {
	before := m.volumeFlags
	m.volumeFlags = m.judgeVolume()
	speedChanged := m.logSpeed.sample(m.cluster.store.Throttle.Delay())
	if speedChanged || m.volumeFlags != before {
		m.publish()
	}
	m.advertise()
	if m.seeds.fresh.Swap(false) {
		m.gossip.SetSeeds(m.contacts())
	}
	m.sendGossip(m.gossip.Tick(now))
	m.snapshotGossip()
}

// judgeVolume gives flagFull and flagSlowSyncs, as far as they hold now.
func (m *members) judgeVolume() (flags byte) {
	if m.cluster.store.Engine().Full() != nil {
		flags |= flagFull
	}
	if m.cluster.store.Keys.SyncTime.IsSlow() {
		flags |= flagSlowSyncs
	}
	return flags
}

func (m *members) sendGossip(msgs []gossip.Message) {
	for _, msg := range msgs {
		m.send(msg.Addr, replica.OpGossip, msg.Body)
	}
}

func (m *members) snapshotGossip() {
	all := m.gossip.Members()
	m.states.Store(&all)
}

// Gossip is what gossip has lately said of each node, by ID.
func (c *Cluster) Gossip() map[string]gossip.Member {
	states := map[string]gossip.Member{}
	if all := c.members.states.Load(); all != nil {
		for _, g := range *all {
			states[g.ID] = g
		}
	}
	return states
}

// gossipOf is what gossip says of a member now.
func (m *members) gossipOf(member topology.Member) (gossip.Member, bool) {
	if m.gossip != nil {
		for _, g := range m.gossip.Members() {
			if g.ID == member.ID && meta(g.Meta).isOf(member.UID) {
				return g, true
			}
		}
	}
	return gossip.Member{}, false
}

// noteChanges takes in what gossip found out: liveness, addresses, epochs.
func (m *members) noteChanges() {
	if m.gossip == nil {
		return
	}
	changes := m.gossip.Changes()
	if len(changes) == 0 {
		return
	}
	known := m.cluster.View()
	for _, c := range changes {
		if c.State != c.Before {
			m.cluster.life.Logger.Info("kvstore: member", "peer", c.ID, "state", c.State.String(), "before", c.Before.String())
			m.cluster.cfg.MemberChanged(c.ID, c.Addr, c.Before.String(), c.State.String())
		}
		if c.State == gossip.Alive && c.ID != m.cluster.store.Self.ID {
			// It is alive: dial again without waiting out the backoff. But one that is
			// closing still has calls to answer.
			if p := m.cluster.mux.Peer(c.Addr); !p.Up() && !errors.Is(p.Err(), transport.ErrLeaving) {
				p.Close()
			}
			m.greet(c.Addr)
		}
		if n := word(c.Meta, 0); known != nil && n > known.Number {
			m.hear(c.Addr, n)
		}
	}
	m.publish()
	if known != nil {
		m.saveAddresses()
	}
}

// A node is degraded once its log has taken more than slowLog in slowSamples gossip
// intervals in a row, and until it has taken at most half of that in as many.
const slowLog, slowSamples = 100 * time.Millisecond, 3

// logSpeed is a node's judgement of its own log. It tells the others, so that all of them
// choose the same owner to coordinate the causal writes of a key.
type logSpeed struct {
	degraded bool
	contrary int // samples in a row that say otherwise
}

// sample takes in the log's present delay and reports whether the judgement has changed.
func (s *logSpeed) sample(delay time.Duration) (changed bool) {
	limit := slowLog
	if s.degraded {
		limit /= 2
	}
	if slow := delay > limit; slow == s.degraded {
		s.contrary = 0
		return false
	}
	s.contrary++
	if s.contrary < slowSamples {
		return false
	}
	s.degraded = !s.degraded
	s.contrary = 0
	return true
}

// What follows lets members restart one right after the other, at the same addresses or new ones.

// keyAddresses has the addresses, one a line, of the members that are no longer where they joined.
const keyAddresses = "cluster/addresses"

func (m *members) savedAddresses() []string {
	return strings.FieldsFunc(string(m.cluster.store.Keys.Get(keyAddresses)), func(r rune) bool { return r == '\n' })
}

// saveAddresses keeps them for the next start, when all seeds may have moved too. After a failure
// the next change tries again.
func (m *members) saveAddresses() {
	v := m.cluster.View()
	var moved []string
	for i, n := range v.Nodes {
		if !n.Local() && n.Addr != v.Members[i].Addr {
			moved = append(moved, n.Addr)
		}
	}
	if moved != nil && !slices.Equal(moved, m.savedAddresses()) {
		_ = m.cluster.store.Keys.Set(store.Bytes(keyAddresses, []byte(strings.Join(moved, "\n"))))
	}
}

// greet tells a member directly that this node has restarted. Gossip takes some rounds to reach
// all, and by then the next node may have been stopped.
func (m *members) greet(addr string) {
	if m.cluster.store.Self.Starts > 1 && !m.cluster.Ready() && m.gossips() && !slices.Contains(m.greeted, addr) {
		m.greeted = append(m.greeted, addr)
		m.sendGossip(m.gossip.Greet(run.Now(), addr))
	}
}
