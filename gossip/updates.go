package gossip

import (
	"math/bits"
	"slices"
)

// retransmitMultiplier controls how often an update is retransmitted. Each node gives the update priority until it
// has sent it retransmitMultiplier*log2(members) times (Das et al. 2002, section 4.1). After that, the update
// spreads only as pings cycle through the member table.
//
// An update is a new member, or a change of incarnation, state, address or metadata. Updates are sent before other
// entries, newest first and then round-robin.
const retransmitMultiplier = 3

func (g *Gossip) queueUpdate(m *member) {
	if m == g.self {
		// This node need not queue updates about itself. Every message header carries its incarnation and
		// heartbeat, and implies that it is alive.
		return
	}
	m.sendsLeft = retransmitMultiplier * bits.Len(uint(len(g.members)))
	if !m.queued {
		m.queued = true
		g.updates = slices.Insert(g.updates, 0, m)
	}
}

// appendUpdates appends entries for the recently changed members, as long as b stays within limit bytes. It leaves
// out the member skip.
func (g *Gossip) appendUpdates(b []byte, limit int, skip *member) []byte {
	for range len(g.updates) {
		mark := len(b)
		m := g.updates[0]
		if m != skip {
			b = appendEntry(b, m, false)
			if len(b) > limit {
				return b[:mark]
			}
			m.sendsLeft--
		}
		g.updates = g.updates[1:]
		m.queued = m.sendsLeft > 0
		if m.queued {
			g.updates = append(g.updates, m)
		}
	}
	return b
}

// appendDigest appends a summary of the member table to b, up to a total of limit bytes. Recently changed members
// get up to half of the space. The remaining members fill the rest in round-robin order, so that successive digests
// cover the whole table.
func (g *Gossip) appendDigest(b []byte, limit int, skip *member) []byte {
	b = g.appendUpdates(b, (len(b)+limit)/2, skip)
	for range len(g.members) {
		if g.nextDigestIndex >= len(g.members) {
			g.nextDigestIndex = 0
		}
		mark := len(b)
		if m := g.members[g.nextDigestIndex]; m != g.self && m != skip && !m.queued {
			b = appendEntry(b, m, false)
			if len(b) > limit {
				return b[:mark]
			}
		}
		g.nextDigestIndex++
	}
	return b
}

// appendMembers appends members with their addresses and metadata, to help a peer that knows too few members catch
// up. It starts at a random position, so that successive replies cover different members.
func (g *Gossip) appendMembers(b []byte, limit int) []byte {
	start := g.random.IntN(len(g.members))
	for i := range g.members {
		m := g.members[(start+i)%len(g.members)]
		mark := len(b)
		if m.bodyAt > 0 {
			b = appendEntry(b, m, true)
			if len(b) > limit {
				return b[:mark]
			}
		}
	}
	return b
}
