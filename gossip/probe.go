package gossip

import (
	"math"
	"slices"
	"time"
)

// A probe is a liveness check of one member. It is answered by the member's ack, by any other current message from
// the member, or by an ack that another member relays (Das et al. 2002, section 3.1).
type probe struct {
	waiting bool
	// helperAnswered is set if a member that was asked to probe indirectly has replied, which shows that this
	// node's own network works.
	helperAnswered bool
	// nonce identifies the probe in direct and indirect acks. It is 0 if no probe has been sent.
	nonce uint64
	// sentAt is when the probe was last sent.
	sentAt time.Duration
	// When gossip about the member looks wrong, this node pings the member to verify it. nextVerifyAt is the
	// earliest time for the next such ping.
	nextVerifyAt time.Duration
	// silentSince is when the timeout for suspecting the member started: at the first unanswered probe, or at the
	// latest gossip that the member is alive.
	silentSince time.Duration
}

const (
	// maxProbing limits the number of unanswered probes that are tracked at once.
	maxProbing = 32
	// maxIndirectProbes limits how many unanswered probes are retried through other members in one gossip round.
	maxIndirectProbes = 8
	helpersPerProbe   = 3
	// maxRelays limits the pending probes on behalf of other nodes. The oldest is dropped first.
	maxRelays = 64
)

// A relayedProbe is a probe sent on behalf of another node.
type relayedProbe struct {
	// nonce identifies this node's ping to the target.
	nonce          uint64
	target         string
	requesterAddr  string
	requesterNonce uint64
}

// markProbed records that a probe is being sent to m.
func (g *Gossip) markProbed(m *member) {
	if !m.waiting {
		m.nonce = g.random.Uint64() | 1
		m.silentSince = g.clock.elapsed
		m.helperAnswered = false
		if m.state != Dead && len(g.probing) < maxProbing {
			m.waiting = true
			g.probing = append(g.probing, m)
		}
	}
	m.sentAt = g.clock.elapsed
}

// ping sends m a probe, filled with a gossip digest up to maxBytes. The probe includes this node's view of m, so
// that m can refute a suspicion.
func (g *Gossip) ping(m *member, maxBytes int) {
	g.markProbed(m)
	b := appendEntry(g.newMessage(kindPing, m.nonce, ""), m, false)
	if maxBytes > 0 {
		b = g.appendDigest(b, maxBytes, m)
	}
	g.send(m.addr, b)
}

// nextProbeTarget returns the next member to probe. Each member is probed once per shuffle, which bounds the time
// to detect a failure (Das et al. 2002, section 4.3).
func (g *Gossip) nextProbeTarget() *member {
	for range 2 {
		for len(g.probeOrder) > 0 {
			m := g.probeOrder[0]
			g.probeOrder = g.probeOrder[1:]
			if m.state != Dead {
				return m
			}
		}
		for _, m := range g.members {
			if m != g.self && m.state != Dead {
				g.probeOrder = append(g.probeOrder, m)
			}
		}
		g.random.Shuffle(len(g.probeOrder), func(i, j int) { g.probeOrder[i], g.probeOrder[j] = g.probeOrder[j], g.probeOrder[i] })
	}
	return nil
}

// randomMember returns a random live peer that is not in skip. It returns nil if a few random picks find none.
func (g *Gossip) randomMember(skip ...*member) *member {
	for range 8 {
		m := g.members[g.random.IntN(len(g.members))]
		if m != g.self && m.state == Alive && !slices.Contains(skip, m) {
			return m
		}
	}
	return nil
}

// sendIndirectProbes asks other members to probe the members that have not answered in time.
func (g *Gossip) sendIndirectProbes() {
	for _, m := range g.probing[:min(len(g.probing), maxIndirectProbes)] {
		if !m.waiting {
			continue
		}
		skip := []*member{m}
		for range helpersPerProbe {
			h := g.randomMember(skip...)
			if h == nil {
				break
			}
			skip = append(skip, h)
			g.send(h.addr, appendEntry(g.newMessage(kindPingRequest, m.nonce, m.id), m, false))
		}
		// If there was no member to ask for an indirect probe, act as if one had answered. Otherwise this node
		// would take the silence as a sign that its own network is broken.
		m.helperAnswered = m.helperAnswered || len(skip) == 1
	}
}

// finishProbeRound processes the pending probes at the end of a round. It drops the answered probes, keeps the
// unanswered ones for retry, and suspects members that have been silent for too long.
func (g *Gossip) finishProbeRound() {
	worse := g.health.lostTime || g.suspectedByPeer
	g.health.lostTime = false
	g.suspectedByPeer = false
	timeout := g.health.scaleTimeout(g.config.suspectAfter())
	g.probing = slices.DeleteFunc(g.probing, func(m *member) bool {
		switch {
		case !m.waiting:
			g.health.improve()
			return true
		case m.state == Dead:
			m.waiting = false
			return true
		}
		worse = worse || !m.helperAnswered
		m.helperAnswered = false
		if m.state == Alive && g.clock.elapsed-m.silentSince >= timeout {
			g.setVersion(m, version{m.incarnation, m.heartbeat, Suspect})
		}
		return false
	})
	if worse {
		g.health.worsen()
	}
}

// expireSuspects declares a member dead once it has been suspected for too long. The timeout grows with the cluster
// size, because a refutation takes longer to spread in a larger cluster.
func (g *Gossip) expireSuspects() {
	if g.countByState[Suspect] == 0 {
		return
	}
	factor := max(1, math.Log10(float64(len(g.members))))
	wait := g.health.scaleTimeout(time.Duration(float64(g.config.suspectAfter()) * factor))
	for _, m := range g.members {
		if m.state == Suspect && g.clock.elapsed-m.suspectAt >= wait {
			g.setVersion(m, version{m.incarnation, m.heartbeat, Dead})
		}
	}
}

// relayProbe probes the member named in a ping request on behalf of the requester.
func (g *Gossip) relayProbe(h *header) {
	m := g.findMember(h.about)
	if m == nil || m == g.self {
		return
	}
	if len(g.relays) == maxRelays {
		g.relays = slices.Delete(g.relays, 0, 1)
	}
	nonce := g.random.Uint64() | 1
	g.relays = append(g.relays, relayedProbe{nonce: nonce, target: m.id, requesterAddr: string(h.from.addr), requesterNonce: h.nonce})
	g.send(m.addr, appendEntry(g.newMessage(kindPing, nonce, ""), m, false))
}

// handleAck processes an ack that belongs to an indirect probe. If this node relayed the probe, it forwards the ack
// to the requester. If this node is the requester, it records that the relaying member is reachable.
func (g *Gossip) handleAck(h *header) {
	for i, r := range g.relays {
		if r.nonce == h.nonce && r.target == string(h.from.id) {
			g.relays = slices.Delete(g.relays, i, i+1)
			b := g.newMessage(kindIndirectAck, r.requesterNonce, r.target)
			if m := g.findMember(h.from.id); m != nil {
				b = appendEntry(b, m, m.bodyAt > 0)
			}
			g.send(r.requesterAddr, b)
			return
		}
	}
	for _, m := range g.probing {
		if m.nonce == h.nonce && m.id != string(h.from.id) {
			m.helperAnswered = true
		}
	}
}

// handleIndirectAck handles another member's report that the target of an indirect probe has answered.
func (g *Gossip) handleIndirectAck(h *header) {
	if m := g.findMember(h.about); m != nil && m.waiting && m.nonce == h.nonce {
		g.markProbeAnswered(m)
	}
}

func (g *Gossip) markProbeAnswered(m *member) {
	m.waiting = false
	m.seen = g.now
}
