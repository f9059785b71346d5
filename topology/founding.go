package topology

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/ring"
)

const (
	// gatherDelay passes between enough nodes answering and the first proposal, so that
	// nodes which are no seeds can make themselves known.
	gatherDelay = 2 * callEvery
	// absentDelay takes its place while some seed does not answer: that one may be starting,
	// or be a member of a cluster.
	absentDelay = 5 * time.Second
	// mostDoublings bounds foundingPatience.
	mostDoublings = 6
)

// Terms are what nodes must have in common to found a cluster together.
type Terms struct {
	Expect        int // votes that it takes; 0: this node only joins
	Partitions, N int // as in ring.New
	Sloppy        bool
	Policy        Policy
	Source        uint64 // that of the latest Survey
}

// A Survey is what the owner of an Agent knows about the seeds.
type Survey struct {
	Addrs  []string // all that the seeds name, each once, this node's too
	Member bool     // one of them is a member of a cluster
	Wait   error    // why nothing may be founded now, or nil
	// Origin is that of the first epoch if this node proposes it. Source is the same at nodes that can load
	// each other's Origin, and 0 without one.
	Origin string
	Source uint64
}

// A founding is the state of a node that agrees on the first epoch with others. The votes
// are in Agent.acceptor and Agent.attempt, as for any epoch.
//
//	calling the roll --Expect seeds answer--> gathering --> preparing --> accepting --> learned
//	   ^     |                                    |             |             |
//	   |     +--> a member answers: only joins    |             |             |
//	   +---------------- the voters change -------+-------------+-------------+
type founding struct {
	roll
	exists bool      // there is a cluster. It stays set: its members may be away in a moment
	voters []Member  // nil while this node may neither propose nor vote
	since  time.Time // there have been enough voters since
	why    error     // there are none
	failed error     // why the last attempt did not make this node a member
}

var (
	errExists = errors.New("topology: there is a cluster already; it lets a new node in when most members are up, and one that lost its directory when they take the old one for dead; so wait, and only if that whole cluster is gone for good, restart this node to form a new one")
	errVoting = errors.New("topology: enough nodes answer, and are about to form the cluster")
)

// Waiting tells why a node with Terms.Expect is no member yet, as of the last Tick. It is
// nil at other nodes.
func (a *Agent) Waiting() error {
	switch f := &a.founding; {
	case !a.founds():
		return nil
	case f.exists:
		return errExists
	case f.why != nil:
		return f.why
	case f.failed != nil:
		return f.failed
	}
	return errVoting
}

func (a *Agent) founds() bool { return a.cfg.Terms.Expect > 0 && a.join.wanted }

func (a *Agent) tickFounding() {
	f := &a.founding
	if !a.founds() || f.exists {
		return
	}
	a.callRoll()
	f.exists = f.survey.Member
	if f.exists {
		return
	}
	before := f.voters
	f.voters, f.why = a.electorate()
	if !slices.Equal(before, f.voters) {
		a.attempt = nil // it counts votes by their places
	}
	if before == nil {
		f.since = a.now
	}
	delay := gatherDelay
	if len(f.absent()) > 0 {
		delay = absentDelay
	}
	switch {
	case a.attempt != nil:
		if !a.now.Before(a.attempt.again) {
			a.remindVoters()
		}
	case f.why == nil && a.now.Sub(f.since) >= delay && !a.now.Before(a.after):
		a.proposeFirst()
	}
}

// stepFounding takes a message at a node that is no member.
func (a *Agent) stepFounding(m *message) {
	f := &a.founding
	f.exists = f.exists || m.cluster != [16]byte{}
	if !a.founds() || f.exists {
		return
	}
	if m.kind == kindJoin || m.kind == kindCall || m.kind == kindPresent {
		a.noteCaller(m)
		return
	}
	from := slices.IndexFunc(f.voters, m.from.Is)
	if from < 0 || m.slot != 1 {
		return
	}
	a.round = max(a.round, m.ballot.round, m.other.round)
	switch t := a.attempt; {
	case m.kind == kindPrepare && !m.flag:
		a.prepare(m)
	case m.kind == kindAccept:
		a.accept(m)
	case t == nil || t.ballot != m.ballot:
	case m.kind == kindPromise:
		t.promise(from, m.other, slices.Clone(m.value))
		a.advanceFirst()
	case m.kind == kindAccepted && t.accept(from):
		a.chosenFirst()
	case m.kind == kindReject:
		a.giveUp()
	}
	if m.kind == kindPrepare || m.kind == kindAccept || m.kind == kindReject { // Another voter's attempt needs time to finish.
		a.after = later(a.after, a.now.Add(a.foundingPatience(a.backoff(2))))
	}
}

// foundingPatience doubles a wait with every second round that has been tried. A founding may need every voter, and
// one with a slow disk answers nothing while it syncs. With fixed waits the quick ones would outbid each other, or
// take it for absent, each time before it has voted.
func (a *Agent) foundingPatience(wait time.Duration) time.Duration {
	return wait << min(a.round/2, mostDoublings)
}

// proposeFirst starts phase 1. A quorum of q is the majority of 2q−1, and electorate has
// seen to it that there are no more seeds than that.
func (a *Agent) proposeFirst() {
	a.round = max(a.round, a.acceptor.promised.round) + 1
	quorum := a.cfg.Terms.Expect
	if a.cfg.Terms.Policy.Owners > 0 {
		quorum = len(a.founding.voters)
	}
	t := &attempt{proposer: proposer{ballot: ballot{a.round, a.cfg.Self.UID}, n: 2*quorum - 1}}
	a.acceptor.prepare(t.ballot)
	a.attempt = t
	a.dirty = true
	t.promise(slices.IndexFunc(a.founding.voters, a.cfg.Self.Is), a.acceptor.accepted, a.acceptor.value)
	a.remindVoters()
	a.advanceFirst()
}

// advanceFirst starts phase 2 when the promises allow it.
func (a *Agent) advanceFirst() {
	f := &a.founding
	t := a.attempt
	value, ok := t.ready()
	if !ok {
		return
	}
	if value == nil {
		value, f.failed = a.firstEpoch()
	}
	if value == nil || !a.acceptor.accept(t.ballot, value) {
		a.giveUp()
		return
	}
	t.value = value
	t.tries = 0
	a.dirty = true
	if t.accept(slices.IndexFunc(f.voters, a.cfg.Self.Is)) {
		a.chosenFirst()
		return
	}
	a.remindVoters()
}

// firstEpoch encodes a new cluster of the voters and all other nodes that answer.
func (a *Agent) firstEpoch() (_ []byte, err error) {
	f := &a.founding
	terms := a.cfg.Terms
	e := &Epoch{Name: a.cfg.Name, Number: 1, Sloppy: terms.Sloppy, Members: f.everyone(f.voters)}
	if terms.Policy.Owners > 0 || terms.Source != 0 { // only the voters are known to have the same terms
		e.Members = f.voters
	}
	e.Ballots, e.Roles = f.allRead(e.Members, 3), f.allRead(e.Members, 4)
	e.Origin = f.survey.Origin
	if e.Roles {
		e.Policy, e.Members = terms.Policy, terms.Policy.firstOwners(e.Members)
	}
	binary.LittleEndian.PutUint64(e.Cluster[:], a.rng.Uint64())
	binary.LittleEndian.PutUint64(e.Cluster[8:], a.cfg.Self.UID) // never zero
	var nodes []ring.Node
	for _, m := range e.Members {
		nodes = append(nodes, m.Node)
	}
	if e.Ring, err = ring.New(terms.Partitions, terms.N, nodes); err != nil {
		return nil, fmt.Errorf("topology: the nodes that answer make no cluster; see that not all are proxies, and check their data centres: %w", err)
	}
	return e.AppendBinary(nil)
}

// chosenFirst tells the founders. The value may be of an earlier attempt and lack this
// node, which then joins like any other.
func (a *Agent) chosenFirst() {
	value := a.attempt.value
	a.giveUp()
	e, err := a.child(value)
	if err != nil {
		return
	}
	if e.index(a.cfg.Self) >= 0 {
		a.learn(e)
		a.join = join{}
		a.fx.Joined = true
	} else {
		a.founding.failed = errors.New("topology: a cluster was agreed on without this node, and none of its members answers; start them, or if they are gone for good, start all nodes with empty directories")
	}
	for _, m := range e.Members {
		if !m.Is(a.cfg.Self) {
			a.send(m.Addr, &message{kind: kindChain, epochs: [][]byte{value}})
		}
	}
}

// remindVoters sends the question of the phase to all who have not answered it.
func (a *Agent) remindVoters() {
	t := a.attempt
	q := &message{kind: kindPrepare, slot: 1, ballot: t.ballot}
	if t.value != nil {
		q.kind = kindAccept
		q.value = t.value
	}
	for i, m := range a.founding.voters {
		if !t.answered(i) {
			a.send(m.Addr, q)
		}
	}
	t.again = a.now.Add(a.backoff(t.tries))
	t.tries++
}
