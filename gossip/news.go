package gossip

import (
	"math/bits"
	"slices"
)

// News is what the cluster should hear fast: a new member, a new incarnation, a
// changed state or body. It goes out first, newest first and then in turn, and
// each node tells a piece sendsPerDoubling * log2(members) times (Das et al.
// 2002, section 4.1); after that it is a line in the digest like any other.
const sendsPerDoubling = 3

func (g *Gossip) queueUpdate(m *member) {
	if m == g.self {
		return // every header tells it
	}
	m.sendsLeft = sendsPerDoubling * bits.Len(uint(len(g.sorted)))
	if !m.queued {
		m.queued = true
		g.updates = slices.Insert(g.updates, 0, m)
	}
}

// appendUpdates appends news, except about skip, until b reaches limit.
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

// appendDigest appends news, up to half of what is left, then the other members
// in turn, so that many digests together show the whole table.
func (g *Gossip) appendDigest(b []byte, limit int, skip *member) []byte {
	b = g.appendUpdates(b, (len(b)+limit)/2, skip)
	for range len(g.sorted) {
		if g.digestAt >= len(g.sorted) {
			g.digestAt = 0
		}
		mark := len(b)
		if m := g.sorted[g.digestAt]; m != g.self && m != skip && !m.queued {
			b = appendEntry(b, m, false)
			if len(b) > limit {
				return b[:mark]
			}
		}
		g.digestAt++
	}
	return b
}

// appendMembers appends full member entries for a peer that knows too few. It starts at
// a random position, so that successive answers cover different members.
func (g *Gossip) appendMembers(b []byte, limit int) []byte {
	start := g.random.IntN(len(g.sorted))
	for i := range g.sorted {
		m := g.sorted[(start+i)%len(g.sorted)]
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
