package inspect

import (
	"context"
	"maps"
	"math/bits"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/monitor/condition"
	"example.com/kvstore/replica"
)

// closingServicePrefix, followed by a member's ID, is the name of a service that the member looks up to say that it is
// closing. The transport's own notice is forgotten at the next connection, so a quick restart would look like a crash.
const closingServicePrefix = "kvstore/closing/"

// A history remembers what this node has seen of the members. It is not saved, so a deploy that kills every instance
// also erases the record of that.
type history struct {
	mu struct {
		sync.Mutex
		members map[string]*memberHistory
		faults  faultLog
		// isIsolated is set from when this node reaches no other member until it reaches one again.
		isIsolated bool
		damages    uint64
	}
}

// A memberHistory follows one other member from check to check.
type memberHistory struct {
	boot     uint64    // identifies the member's process; 0 before the first connection
	bootSeen time.Time // when this node first saw that process
	lastUp   time.Time // when this node last saw the member up
	// missedChecks counts the consecutive checks at which the member was unreachable.
	missedChecks int
	// stopsAsPlanned is set once the process has announced its stop.
	stopsAsPlanned bool
	// isExcused is set if this node reached nobody else either during the member's absence.
	isExcused bool
	// distance is the shortest round trip so far at the address addr.
	distance time.Duration
	addr     string
}

// A sighting is the state of a member at one check.
type sighting struct {
	isUp, hasAnnouncedStop bool
	// isSilent is set if the member's heartbeats are overdue. A connection outlasts a short outage or pause.
	isSilent bool
	boot     uint64 // 0 without a connection
}

// minMissedChecks keeps a connection that is reopened at once from counting as an absence.
const minMissedChecks = 2

// observe records a sighting, and returns the fault from which the member has just recovered, if any.
func (m *memberHistory) observe(now time.Time, s sighting) (ended fault) {
	if !s.isUp || s.isSilent {
		m.missedChecks++
		if s.isSilent {
			m.missedChecks = minMissedChecks
		}
		if s.hasAnnouncedStop {
			m.stopsAsPlanned = true
		}
		return noFault
	}
	if s.boot == 0 {
		return noFault
	}
	hasRestarted := s.boot != m.boot
	switch {
	case m.boot == 0:
	case m.stopsAsPlanned && hasRestarted:
		ended = restarted
	case m.stopsAsPlanned:
	case hasRestarted:
		ended = crashed
	case m.missedChecks >= minMissedChecks && m.isExcused:
		ended = isolated
	case m.missedChecks >= minMissedChecks:
		ended = unreachable
	}
	if hasRestarted {
		m.boot = s.boot
		m.bootSeen = now
		m.stopsAsPlanned = false
	}
	m.lastUp = now
	m.missedChecks = 0
	m.isExcused = false
	return ended
}

func (m *memberHistory) noteRoundTrip(n *cluster.Node) {
	if n.Addr != m.addr {
		m.addr = n.Addr
		m.distance = 0
	}
	if trip := n.RoundTrip(); trip > 0 && (m.distance == 0 || trip < m.distance) {
		m.distance = trip
	}
}

// memberLocked returns the history of a member, and creates it if necessary.
func (h *history) memberLocked(id string) *memberHistory {
	if h.mu.members == nil {
		h.mu.members = map[string]*memberHistory{}
	}
	if h.mu.members[id] == nil {
		h.mu.members[id] = new(memberHistory)
	}
	return h.mu.members[id]
}

// member returns a copy of a member's history, which is zero if nothing is known.
func (h *history) member(id string) memberHistory {
	h.mu.Lock()
	defer h.mu.Unlock()
	if m := h.mu.members[id]; m != nil {
		return *m
	}
	return memberHistory{}
}

// maxSilentRounds returns how many rounds of gossip a heartbeat may take to reach every member.
func maxSilentRounds(members int) int { return 2*bits.Len(uint(members)) + 1 }

// observeMembers records the state of the other members. silentRounds returns for how many rounds of gossip a member's
// heartbeat has been missing.
func (h *history) observeMembers(now time.Time, v *cluster.View, selfID string, silentRounds func(id string) int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.mu.members, func(id string, _ *memberHistory) bool { return v.Ring.Index(id) < 0 })
	limit := maxSilentRounds(len(v.Nodes))
	// When this node is cut off, the others' last heartbeats differ in age, so the limit is lower here.
	isHeard := func(n cluster.Node) bool { return !n.Local() && n.Up() && silentRounds(n.ID) < limit-2 }
	reachesNobody := len(v.Nodes) > 2 && !slices.ContainsFunc(v.Nodes, isHeard)
	h.mu.isIsolated = h.mu.isIsolated || reachesNobody
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Local() {
			m := h.observeMemberLocked(now, v, i, selfID, silentRounds(n.ID) >= limit)
			m.isExcused = m.isExcused || reachesNobody
		}
	}
}

// observeMembers adds the current state of the other members to the history.
func (in *Inspector) observeMembers(v *cluster.View, gossipInterval time.Duration) {
	states := in.cluster.GossipStates()
	in.history.observeMembers(time.Now(), v, in.store.Self.ID, func(id string) int {
		if g, isKnown := states[id]; isKnown {
			return int(time.Since(g.Seen) / max(gossipInterval, time.Second))
		}
		return 0
	})
}

func (h *history) observeMemberLocked(now time.Time, v *cluster.View, i int, selfID string, isSilent bool) *memberHistory {
	n := &v.Nodes[i]
	s := sighting{isUp: n.Up(), hasAnnouncedStop: v.HasAnnouncedStop(i), isSilent: isSilent}
	if remote := n.Peer.Remote(); remote.Node == n.ID {
		s.boot = remote.Boot
	}
	m := h.memberLocked(n.ID)
	m.noteRoundTrip(n)
	lastUp := m.lastUp
	switch ended := m.observe(now, s); {
	case ended == isolated && h.mu.isIsolated:
		h.mu.isIsolated = false
		h.mu.faults.add(now, memberFault{selfID, isolated})
	case ended == crashed:
		h.mu.faults.addCrash(now, n.ID, lastUp)
	case ended == restarted, ended == unreachable:
		h.mu.faults.add(now, memberFault{n.ID, ended})
	}
	return m
}

// observeProblems records the faults among this node's current problems. damages is how often it has lost data so far.
func (h *history) observeProblems(now time.Time, selfID string, current []condition.Condition, damages uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	present := faultsAmong(current, selfID)
	if damages > h.mu.damages {
		h.mu.damages = damages
		present = append(present, memberFault{selfID, damaged})
	}
	h.mu.faults.addOnsets(now, present)
}

// closingNoticeTimeout limits the wait for the members to confirm a notice, which closing the connection could discard.
const closingNoticeTimeout = 100 * time.Millisecond

// AnnounceClose tells the reachable members that this node is about to close. It does not block. The caller must call
// awaitReplies before it closes the connections.
func (in *Inspector) AnnounceClose() (awaitReplies func()) {
	v := in.cluster.View()
	if v == nil || v.Self < 0 {
		return func() {}
	}
	sent := time.Now()
	wait := in.cluster.AskAll(v, replica.OpService, []byte(closingServicePrefix+in.store.Self.ID), nil, sent.Add(serviceTimeout))
	return func() {
		ctx, cancel := context.WithTimeout(in.life.Context(), closingNoticeTimeout-time.Since(sent))
		defer cancel()
		wait(ctx)
	}
}

// noteClosing records that a member has said that it is about to close.
func (in *Inspector) noteClosing(v *cluster.View, memberID string) {
	i := v.Ring.Index(memberID)
	if i < 0 || v.Nodes[i].Local() {
		return
	}
	h := &in.history
	h.mu.Lock()
	defer h.mu.Unlock()
	// Observe the member first, so that the notice is not taken for that of an earlier process.
	m := h.observeMemberLocked(time.Now(), v, i, in.store.Self.ID, false)
	m.stopsAsPlanned = true
}

// HasRestartedWithin reports whether this node has seen the member's process for less than d.
func (in *Inspector) HasRestartedWithin(n *cluster.Node, d time.Duration) bool {
	if n.Local() {
		return time.Since(in.started) < d
	}
	m := in.history.member(n.ID)
	boot := n.Peer.Remote().Boot
	return (boot != 0 && boot != m.boot) || time.Since(m.bootSeen) < d
}

// Uptime returns how long this node has been running.
func (in *Inspector) Uptime() time.Duration { return time.Since(in.started) }
