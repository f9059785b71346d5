package gossip

import (
	"cmp"
	"time"
)

// State is what this node believes about a member.
type State uint8

// The states of a member. The zero State stands for "not known".
const (
	Alive State = 1 + iota
	// Suspect means that both direct and indirect probes have gone unanswered.
	Suspect
	// Dead means that the member has been suspected for a long time without refuting it.
	Dead
)

// String returns the name of the state.
func (s State) String() string {
	switch s {
	case Alive:
		return "alive"
	case Suspect:
		return "suspect"
	case Dead:
		return "dead"
	}
	return "unknown"
}

// A Member is a snapshot of what this node knows about one member.
type Member struct {
	ID    string
	Addr  string
	State State
	// Incarnation grows whenever the member restarts or refutes false gossip about itself.
	Incarnation uint64
	// Heartbeat grows by about one per Interval within an incarnation.
	Heartbeat uint64
	// Meta is the member's opaque metadata. It is shared and must not be modified.
	Meta []byte
	// Seen is when this node last learned that the member was alive, by the caller's clock.
	Seen time.Time
}

// A Change reports that a member was discovered, restarted, or changed its state, address or metadata. Several
// changes to one member between two calls of [Gossip.Changes] are combined into one Change.
type Change struct {
	Member
	// Before is the member's previous state, or zero if the member is new.
	Before State
}

// A version orders the updates about one member. Versions are totally ordered by (incarnation, heartbeat, state),
// and merging keeps the greater, so merging is commutative, associative and idempotent. Suspect or Dead wins over
// Alive at the same heartbeat, and any later heartbeat refutes it.
type version struct {
	incarnation uint64
	heartbeat   uint64
	state       State
}

func (v version) compare(w version) int {
	return cmp.Or(cmp.Compare(v.incarnation, w.incarnation), cmp.Compare(v.heartbeat, w.heartbeat), cmp.Compare(v.state, w.state))
}

// An addrAndMeta holds a member's address and metadata. Both rarely change, so they are sent only to a peer whose
// copy is missing or outdated. Copies are versioned by the incarnation and heartbeat that the member had when it
// set the values.
type addrAndMeta struct {
	addr string
	meta []byte
}

// A member is this node's mutable record of one cluster member. Its time.Duration fields are timestamps: each says
// how long this node had been running at that moment (see runningClock).
type member struct {
	version
	addrAndMeta
	id string
	// bodyAt is the heartbeat count at which the member last set its address and metadata (the body of a gossip
	// entry). bodyAt is 0 if this node has not received that body for the member's current incarnation.
	bodyAt uint64
	seen   time.Time

	probe

	// suspectAt is when this node last marked the member as suspect.
	suspectAt time.Duration
	// sendsLeft is how many more times the member's latest update is sent with priority.
	sendsLeft int
	// queued is set while the member is in the queue of recent updates, which are gossiped first.
	queued bool
	// changed is set if the member has a change that Gossip.Changes has yet to return.
	changed bool
	// before is the member's state at the last call of Changes.
	before State
}

// hasNewerAddrAndMeta reports whether m's address and metadata were set after the given incarnation and heartbeat.
func (m *member) hasNewerAddrAndMeta(incarnation, heartbeat uint64) bool {
	return incarnation < m.incarnation || (incarnation == m.incarnation && heartbeat < m.bodyAt)
}

func (m *member) snapshot() Member {
	return Member{
		ID: m.id, Addr: m.addr, State: m.state, Incarnation: m.incarnation,
		Heartbeat: m.heartbeat, Meta: m.meta, Seen: m.seen,
	}
}
