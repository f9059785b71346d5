package gossip

import (
	"cmp"
	"slices"
	"time"
)

// These constants limit the incarnation and heartbeat counters that are accepted from peers. Genuine updates stay
// within the limits. A member refutes false gossip about itself by announcing a higher counter, which would be
// impossible if a forged or wrapped counter were already at the maximum.
const (
	// maxIncarnationJump allows for clock skew in incarnation numbers, which are usually start times in Unix
	// milliseconds. A received incarnation is rejected if it exceeds both the known incarnation and the current
	// time by more than this.
	maxIncarnationJump = uint64(24 * time.Hour / time.Millisecond)
	// maxHeartbeatJump is how far a gossiped heartbeat counter may exceed the recorded one. It equals 12 days of
	// one-second rounds. A larger jump is accepted only from the member itself.
	maxHeartbeatJump = 1 << 20
	// maxHeartbeat and maxIncarnation are absolute limits that no honest member reaches.
	maxHeartbeat   = 1 << 40
	maxIncarnation = 1 << 62
)

// A mergeResult describes how this node's knowledge compares with a received entry.
type mergeResult uint8

const (
	// noReplyNeeded means that the received entry was already known, was applied, or was rejected.
	noReplyNeeded mergeResult = iota
	// localIsBehind means that this node needs to request the member's current address and metadata.
	localIsBehind
	// localIsAhead means that this node has newer information than the entry.
	localIsAhead
)

// Step handles a message and returns what to send. A malformed message changes
// nothing. msg may be reused when Step has returned.
func (g *Gossip) Step(now time.Time, msg []byte) []Message {
	g.advanceClock(now)
	g.metrics.MessagesIn++
	g.metrics.BytesIn += uint64(len(msg))
	h, entries, err := decode(msg)
	if err != nil || string(h.from.id) == g.self.id || g.isIgnored(h.from.id) {
		g.metrics.Rejected++
		return nil
	}
	if h.kind == kindAck {
		g.correctMemberFromItsOwnAck(&h)
	}
	answer := kindDelta
	if h.kind == kindPing || h.kind == kindPingRequest {
		answer = kindAck
	}

	// Merging may raise this node's incarnation, which must appear in the reply's header. The header is therefore
	// written last.
	found := g.mergeEntryAndAppendReply(nil, &h.from, h.kind)
	g.markSenderAliveOrProbe(&h)
	var e entry
	for entries.readEntry(&e) {
		found = g.mergeEntryAndAppendReply(found, &e, h.kind)
	}

	switch h.kind {
	case kindAck:
		g.handleAck(&h)
	case kindIndirectAck:
		g.handleIndirectAck(&h)
	case kindPingRequest:
		g.relayProbe(&h)
	}
	if answer == kindAck || len(found) > 0 {
		b := append(g.newMessage(answer, h.nonce, ""), found...)
		if h.kind == kindPing {
			if known := uint64(len(g.members)); h.members < known-known/16 {
				b = g.appendMembers(b, maxReplyBytes)
			} else {
				b = g.appendUpdates(b, maxDigestBytes, nil)
			}
		}
		g.send(string(h.from.addr), b)
	}
	return g.takeOutgoing()
}

// correctMemberFromItsOwnAck corrects this node's record of a member from the member's own reply to a probe. The
// reply overrides gossip, even if the reply's incarnation and heartbeat are implausibly high, or lower than the
// recorded values.
//
// Accepting lower values undoes forged gossip. The probe carried the recorded incarnation and heartbeat. If they
// had been plausible, the member would have raised its own to refute them. A lower reply therefore shows that the
// record was false.
func (g *Gossip) correctMemberFromItsOwnAck(h *header) {
	m := g.findMember(h.from.id)
	v := h.from.version
	if m == nil || m.nonce == 0 || m.nonce != h.nonce {
		return
	}
	denied := v.incarnation < m.incarnation || (v.incarnation == m.incarnation && v.heartbeat+maxHeartbeatJump < m.heartbeat)
	if denied || (m.addr != string(h.from.addr) && v.incarnation == m.incarnation) || !g.hasPlausibleVersion(m, &h.from) {
		g.markChanged(m)
		m.addr = string(h.from.addr)
		// Mark the member's address and metadata as unknown, so that Step requests them again.
		m.bodyAt = 0
		g.setVersion(m, v)
	}
}

// markSenderAliveOrProbe counts a message as a sign that its sender is alive, unless the message is stale.
//
// If a ping's incarnation or address differs from this node's record of the sender, either the ping or the record
// is wrong. The sender is then probed to find out which.
func (g *Gossip) markSenderAliveOrProbe(h *header) {
	m := g.findMember(h.from.id)
	switch {
	case m == nil:
	case h.kind == kindPing && (h.from.incarnation != m.incarnation || string(h.from.addr) != m.addr):
		g.pingToVerifyGossip(m, string(h.from.addr), m.version)
	case m.version == h.from.version:
		g.markProbeAnswered(m)
	}
}

// pingToVerifyGossip pings m to check doubtful gossip about it. The ping contains the claimed version, so that m
// can refute the claim. The ping is sent to addr, because m's recorded address may be wrong too.
func (g *Gossip) pingToVerifyGossip(m *member, addr string, claimed version) {
	if g.clock.elapsed < m.nextVerifyAt {
		return
	}
	m.nextVerifyAt = g.clock.elapsed + g.config.interval()/2
	g.markProbed(m)
	claim := member{id: m.id, version: claimed, bodyAt: min(m.bodyAt, claimed.heartbeat)}
	g.send(addr, appendEntry(g.newMessage(kindPing, m.nonce, ""), &claim, false))
}

// mergeEntryAndAppendReply merges the received entry e, and appends to b what the sender should learn about that member.
// To keep two nodes from replying to each other forever, each successive reply may contain less:
//   - A ping is answered with newer versions, metadata, and requests for missing metadata.
//   - A direct or indirect ack is answered with metadata and requests.
//   - The answer to an ack (kindDelta) is answered with metadata only.
func (g *Gossip) mergeEntryAndAppendReply(b []byte, e *entry, k messageKind) []byte {
	rel := g.mergeEntry(e)
	if rel == noReplyNeeded || len(b) > maxReplyBytes {
		return b
	}
	m := g.findMember(e.id)
	if rel == localIsBehind {
		switch {
		case k == kindDelta:
			return b
		case m == nil:
			return appendRequestForMemberState(b, e.id)
		}
		return appendEntry(b, m, false)
	}
	full := m.hasNewerAddrAndMeta(e.incarnation, e.bodyAt)
	if (full && m.bodyAt > 0) || (!full && m != g.self && (k == kindPing || k == kindPingRequest)) {
		b = appendEntry(b, m, full)
	}
	return b
}

// mergeEntry applies e to the member table if e is new and plausible.
func (g *Gossip) mergeEntry(e *entry) mergeResult {
	m := g.findMember(e.id)
	switch {
	case m == g.self:
		return g.mergeEntryAboutSelf(e)
	case g.isIgnored(e.id):
		return noReplyNeeded
	case m == nil && e.incarnation == 0:
		// The sender is asking about a member that this node does not know either.
		return noReplyNeeded
	case !g.hasPlausibleVersion(m, e):
		g.metrics.Rejected++
		if m != nil {
			g.pingToVerifyGossip(m, cmp.Or(string(e.addr), m.addr), e.version)
		}
		return noReplyNeeded
	case m == nil && !e.hasBody:
		return localIsBehind
	case m == nil:
		g.addMember(e)
		return noReplyNeeded
	}

	fresh := e.incarnation > m.incarnation || (e.incarnation == m.incarnation && e.bodyAt > m.bodyAt)
	order := e.compare(m.version)
	if fresh && e.hasBody {
		g.markChanged(m)
		m.addrAndMeta = addrAndMeta{string(e.addr), slices.Clone(e.meta)}
		m.bodyAt = e.bodyAt
		g.queueUpdate(m)
	}
	if order > 0 && (e.hasBody || e.incarnation == m.incarnation) {
		g.setVersion(m, e.version)
	}
	switch {
	case fresh && !e.hasBody:
		return localIsBehind
	case order < 0 || m.hasNewerAddrAndMeta(e.incarnation, e.bodyAt):
		return localIsAhead
	}
	return noReplyNeeded
}

// hasPlausibleVersion reports whether the incarnation and heartbeat in e are not too far ahead of the values
// recorded in m, which may be nil.
func (g *Gossip) hasPlausibleVersion(m *member, e *entry) bool {
	known := uint64(max(0, g.now.UnixMilli()))
	heartbeat := uint64(maxHeartbeat)
	if m != nil {
		known = max(known, m.incarnation)
		if m != g.self && m.incarnation == e.incarnation {
			heartbeat = m.heartbeat + maxHeartbeatJump
		}
	}
	ahead := maxIncarnationJump
	if m == g.self {
		// Allow twice the usual incarnation jump in gossip about this node itself. A peer whose clock is ahead may
		// believe a false incarnation that this node would normally ignore as too high. If this node ignored the
		// claim, it would never refute it.
		ahead *= 2
	}
	return e.incarnation <= known+ahead && e.heartbeat <= heartbeat
}

// mergeEntryAboutSelf handles gossip about this node. An entry that is newer than the node's own version is a
// suspicion, a leftover from before a restart, or a forgery. The node refutes it by raising its own incarnation. An
// older suspicion needs no action, because the node's newer heartbeat already refutes it.
func (g *Gossip) mergeEntryAboutSelf(e *entry) mergeResult {
	s := g.self
	if e.state != Alive {
		g.suspectedByPeer = true
	}
	above := e.compare(s.version) > 0 || (e.incarnation == s.incarnation && e.bodyAt > s.bodyAt)
	switch {
	case above && !g.hasPlausibleVersion(s, e):
		g.metrics.Rejected++
	case above:
		g.markChanged(s)
		s.version = version{e.incarnation + 1, 1, Alive}
		s.bodyAt = 1
		g.metrics.Refutations++
	case e.version == s.version && e.bodyAt == s.bodyAt:
		return noReplyNeeded
	}
	return localIsAhead
}

// addMember adds a previously unknown member to the table.
func (g *Gossip) addMember(e *entry) {
	if len(g.members) >= MaxMembers && !g.evictOldestDead() {
		return
	}
	m := &member{
		id: string(e.id), addrAndMeta: addrAndMeta{string(e.addr), slices.Clone(e.meta)}, bodyAt: e.bodyAt,
		version: version{e.incarnation, e.heartbeat, 0}, seen: g.now,
	}
	g.insertMember(m)
	g.setVersion(m, e.version)
}

// evictOldestDead removes the dead member that was suspected longest ago, and reports whether there was one.
func (g *Gossip) evictOldestDead() bool {
	var oldest *member
	for _, m := range g.members {
		if m.state == Dead && (oldest == nil || m.suspectAt < oldest.suspectAt) {
			oldest = m
		}
	}
	if oldest != nil {
		g.removeMember(oldest)
	}
	return oldest != nil
}

// setVersion updates m's version, and queues the change for gossip unless it is an ordinary heartbeat.
func (g *Gossip) setVersion(m *member, v version) {
	old := m.version
	if v.state == Alive && v.compare(old) > 0 {
		m.seen = g.now
		m.silentSince = g.clock.elapsed
	}
	if v.state != old.state || v.incarnation != old.incarnation {
		g.markChanged(m)
		g.countByState[old.state]--
		g.countByState[v.state]++
	}
	m.version = v
	if v.state == Suspect {
		m.suspectAt = g.clock.elapsed
	}
	if v.state != old.state || v.incarnation != old.incarnation || v.state != Alive {
		g.queueUpdate(m)
	}
}
