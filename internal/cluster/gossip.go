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

// gossipMeta is what a node says of itself in gossip. Later versions may append to it.
//
//	epoch 8 | UID 8 | flags 1
type gossipMeta []byte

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

func (b gossipMeta) hasFlag(flag byte) bool { return len(b) >= metaLen && b[metaLen-1]&flag != 0 }

// matchesUID reports whether b is of the directory uid, and not of another under the same name.
func (b gossipMeta) matchesUID(uid uint64) bool { return len(b) < 16 || uint64At(b, 1) == uid }

func (m *membership) ownMeta() gossipMeta {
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
	if m.slowWAL.degraded {
		flags |= flagDegraded
	}
	flags |= m.volumeFlags
	return append(encodeUint64s(epoch, m.cluster.store.Self.UID), flags)
}

// advertiseMeta has gossip spread this node's meta if it has changed.
func (m *membership) advertiseMeta() {
	if b := m.ownMeta(); !bytes.Equal(b, m.sentMeta) {
		m.sentMeta = b
		_ = m.gossip.SetMeta(b) // metaLen is within its limit
	}
}

// isGossiping reports whether this node takes part in gossip. Only members do: a node that was
// refused must not be taken for the member whose name it has.
func (m *membership) isGossiping() bool {
	v := m.cluster.View()
	return m.gossip != nil && v != nil && v.Self >= 0
}

func (m *membership) tickGossip(now time.Time) {
	before := m.volumeFlags
	m.volumeFlags = m.currentVolumeFlags()
	speedChanged := m.slowWAL.addSample(m.cluster.store.Throttle.Delay())
	if speedChanged || m.volumeFlags != before {
		m.publishView()
	}
	m.advertiseMeta()
	if m.seeds.changed.Swap(false) {
		m.gossip.SetSeeds(m.contactAddrs())
	}
	m.sendGossip(m.gossip.Tick(now))
	m.snapshotGossip()
}

// currentVolumeFlags gives flagFull and flagSlowSyncs, as far as they hold now.
func (m *membership) currentVolumeFlags() (flags byte) {
	if m.cluster.store.Engine().Full() != nil {
		flags |= flagFull
	}
	if m.cluster.store.Keys.SyncTime.IsSlow() {
		flags |= flagSlowSyncs
	}
	return flags
}

func (m *membership) sendGossip(msgs []gossip.Message) {
	for _, msg := range msgs {
		m.send(msg.Addr, replica.OpGossip, msg.Body)
	}
}

func (m *membership) snapshotGossip() {
	all := m.gossip.Members()
	m.gossipSnapshot.Store(&all)
}

// Gossip is what gossip has lately said of each node, by ID.
func (c *Cluster) Gossip() map[string]gossip.Member {
	states := map[string]gossip.Member{}
	if all := c.members.gossipSnapshot.Load(); all != nil {
		for _, g := range *all {
			states[g.ID] = g
		}
	}
	return states
}

// gossipState is what gossip says of a member now.
func (m *membership) gossipState(member topology.Member) (gossip.Member, bool) {
	if m.gossip != nil {
		for _, g := range m.gossip.Members() {
			if g.ID == member.ID && gossipMeta(g.Meta).matchesUID(member.UID) {
				return g, true
			}
		}
	}
	return gossip.Member{}, false
}

// applyGossipChanges takes in what gossip found out: liveness, addresses, epochs.
func (m *membership) applyGossipChanges() {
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
			m.announceRestart(c.Addr)
		}
		if n := uint64At(c.Meta, 0); known != nil && n > known.Number {
			m.notePeerEpoch(c.Addr, n)
		}
	}
	m.publishView()
	if known != nil {
		m.saveAddresses()
	}
}

// A node is degraded once its log has taken more than slowWALDelay in slowSamples gossip
// intervals in a row, and until it has taken at most half of that in as many.
const slowWALDelay, slowSamples = 100 * time.Millisecond, 3

// slowWALDetector is a node's judgement of its own log. It tells the others, so that all of them
// choose the same owner to coordinate the causal writes of a key.
type slowWALDetector struct {
	degraded bool
	contrary int // samples in a row that say otherwise
}

// addSample takes in the log's present delay and reports whether the judgement has changed.
func (s *slowWALDetector) addSample(delay time.Duration) (changed bool) {
	limit := slowWALDelay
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

func (m *membership) savedAddresses() []string {
	return strings.FieldsFunc(string(m.cluster.store.Keys.Get(keyAddresses)), func(r rune) bool { return r == '\n' })
}

// saveAddresses keeps them for the next start, when all seeds may have moved too. After a failure
// the next change tries again.
func (m *membership) saveAddresses() {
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

// announceRestart tells a member directly that this node has restarted. Gossip takes some rounds to reach
// all, and by then the next node may have been stopped.
func (m *membership) announceRestart(addr string) {
	if m.cluster.store.Self.Starts > 1 && !m.cluster.Ready() && m.isGossiping() && !slices.Contains(m.restartAnnouncedTo, addr) {
		m.restartAnnouncedTo = append(m.restartAnnouncedTo, addr)
		m.sendGossip(m.gossip.Greet(run.Now(), addr))
	}
}
