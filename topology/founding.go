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
	gatherDelay = 2 * rollCallInterval
	// absentDelay takes its place while some seed does not answer: that one may be starting,
	// or be a member of a cluster.
	absentDelay = 5 * time.Second
	// maxBootstrapDoublings bounds scaleBootstrapWait.
	maxBootstrapDoublings = 6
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

// A bootstrapState is the state of a node that agrees on the first epoch with others. The votes
// are in Agent.acceptor and Agent.attempt, as for any epoch.
//
//	calling the roll --Expect seeds answer--> gathering --> preparing --> accepting --> learned
//	   ^     |                                    |             |             |
//	   |     +--> a member answers: only joins    |             |             |
//	   +---------------- the voters change -------+-------------+-------------+
type bootstrapState struct {
	rollCall
	clusterExists bool      // there is a cluster. It stays set: its members may be away in a moment
	voters        []Member  // nil while this node may neither propose nor vote
	quorumSince   time.Time // there have been enough voters since
	waitReason    error     // there are none
	attemptErr    error     // why the last attempt did not make this node a member
}

var (
	errExists = errors.New("topology: there is a cluster already; it lets a new node in when most members are up, and one that lost its directory when they take the old one for dead; so wait, and only if that whole cluster is gone for good, restart this node to form a new one")
	errVoting = errors.New("topology: enough nodes answer, and are about to form the cluster")
)

// Waiting tells why a node with Terms.Expect is no member yet, as of the last Tick. It is
// nil at other nodes.
func (a *Agent) Waiting() error {
	switch f := &a.bootstrap; {
	case !a.isBootstrapping():
		return nil
	case f.clusterExists:
		return errExists
	case f.waitReason != nil:
		return f.waitReason
	case f.attemptErr != nil:
		return f.attemptErr
	}
	return errVoting
}

func (a *Agent) isBootstrapping() bool { return a.cfg.Terms.Expect > 0 && a.join.wanted }

func (a *Agent) tickBootstrap() {
	f := &a.bootstrap
	if !a.isBootstrapping() || f.clusterExists {
		return
	}
	a.tickRollCall()
	f.clusterExists = f.survey.Member
	if f.clusterExists {
		return
	}
	before := f.voters
	f.voters, f.waitReason = a.bootstrapVoters()
	if !slices.Equal(before, f.voters) {
		a.attempt = nil // it counts votes by their places
	}
	if before == nil {
		f.quorumSince = a.now
	}
	delay := gatherDelay
	if len(f.absentSeeds()) > 0 {
		delay = absentDelay
	}
	switch {
	case a.attempt != nil:
		if !a.now.Before(a.attempt.retryAt) {
			a.sendBootstrapRequests()
		}
	case f.waitReason == nil && a.now.Sub(f.quorumSince) >= delay && !a.now.Before(a.nextAttemptAt):
		a.proposeFirstEpoch()
	}
}

// stepBootstrap takes a message at a node that is no member.
func (a *Agent) stepBootstrap(m *message) {
	f := &a.bootstrap
	f.clusterExists = f.clusterExists || m.cluster != [16]byte{}
	if !a.isBootstrapping() || f.clusterExists {
		return
	}
	if m.kind == kindJoin || m.kind == kindRollCall || m.kind == kindPresent {
		a.noteBootstrapPeer(m)
		return
	}
	from := slices.IndexFunc(f.voters, m.from.Is)
	if from < 0 || m.slot != 1 {
		return
	}
	a.round = max(a.round, m.ballot.round, m.other.round)
	switch t := a.attempt; {
	case m.kind == kindPrepare && !m.flag:
		a.handlePrepare(m)
	case m.kind == kindAccept:
		a.handleAccept(m)
	case t == nil || t.ballot != m.ballot:
	case m.kind == kindPromise:
		t.recordPromise(from, m.other, slices.Clone(m.value))
		a.advanceBootstrap()
	case m.kind == kindAccepted && t.recordAccepted(from):
		a.announceFirstEpoch()
	case m.kind == kindReject:
		a.abandonAttempt()
	}
	if m.kind == kindPrepare || m.kind == kindAccept || m.kind == kindReject { // Another voter's attempt needs time to finish.
		a.nextAttemptAt = laterTime(a.nextAttemptAt, a.now.Add(a.scaleBootstrapWait(a.backoff(2))))
	}
}

// scaleBootstrapWait doubles a wait with every second round that has been tried. A founding may need every voter, and
// one with a slow disk answers nothing while it syncs. With fixed waits the quick ones would outbid each other, or
// take it for absent, each time before it has voted.
func (a *Agent) scaleBootstrapWait(wait time.Duration) time.Duration {
	return wait << min(a.round/2, maxBootstrapDoublings)
}

// proposeFirstEpoch starts phase 1. A quorum of q is the majority of 2q−1, and electorate has
// seen to it that there are no more seeds than that.
func (a *Agent) proposeFirstEpoch() {
	a.round = max(a.round, a.acceptor.promised.round) + 1
	quorum := a.cfg.Terms.Expect
	if a.cfg.Terms.Policy.Owners > 0 {
		quorum = len(a.bootstrap.voters)
	}
	t := &epochAttempt{proposer: proposer{ballot: ballot{a.round, a.cfg.Self.UID}, n: 2*quorum - 1}}
	a.acceptor.prepare(t.ballot)
	a.attempt = t
	a.dirty = true
	t.recordPromise(slices.IndexFunc(a.bootstrap.voters, a.cfg.Self.Is), a.acceptor.accepted, a.acceptor.value)
	a.sendBootstrapRequests()
	a.advanceBootstrap()
}

// advanceBootstrap starts phase 2 when the promises allow it.
func (a *Agent) advanceBootstrap() {
	f := &a.bootstrap
	t := a.attempt
	value, ok := t.readyToPropose()
	if !ok {
		return
	}
	if value == nil {
		value, f.attemptErr = a.encodeFirstEpoch()
	}
	if value == nil || !a.acceptor.accept(t.ballot, value) {
		a.abandonAttempt()
		return
	}
	t.value = value
	t.tries = 0
	a.dirty = true
	if t.recordAccepted(slices.IndexFunc(f.voters, a.cfg.Self.Is)) {
		a.announceFirstEpoch()
		return
	}
	a.sendBootstrapRequests()
}

// encodeFirstEpoch encodes a new cluster of the voters and all other nodes that answer.
func (a *Agent) encodeFirstEpoch() (_ []byte, err error) {
	f := &a.bootstrap
	terms := a.cfg.Terms
	e := &Epoch{Name: a.cfg.Name, Number: 1, Sloppy: terms.Sloppy, Members: f.presentNodes(f.voters)}
	if terms.Policy.Owners > 0 || terms.Source != 0 { // only the voters are known to have the same terms
		e.Members = f.voters
	}
	e.Ballots, e.Roles = f.allReadFormat(e.Members, 3), f.allReadFormat(e.Members, 4)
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

// announceFirstEpoch tells the founders. The value may be of an earlier attempt and lack this
// node, which then joins like any other.
func (a *Agent) announceFirstEpoch() {
	value := a.attempt.value
	a.abandonAttempt()
	e, err := a.decodeNextEpoch(value)
	if err != nil {
		return
	}
	if e.memberIndex(a.cfg.Self) >= 0 {
		a.learnEpoch(e)
		a.join = joinState{}
		a.fx.Joined = true
	} else {
		a.bootstrap.attemptErr = errors.New("topology: a cluster was agreed on without this node, and none of its members answers; start them, or if they are gone for good, start all nodes with empty directories")
	}
	for _, m := range e.Members {
		if !m.Is(a.cfg.Self) {
			a.send(m.Addr, &message{kind: kindChain, epochs: [][]byte{value}})
		}
	}
}

// sendBootstrapRequests sends the question of the phase to all who have not answered it.
func (a *Agent) sendBootstrapRequests() {
	t := a.attempt
	q := &message{kind: kindPrepare, slot: 1, ballot: t.ballot}
	if t.value != nil {
		q.kind = kindAccept
		q.value = t.value
	}
	for i, m := range a.bootstrap.voters {
		if !t.hasAnswered(i) {
			a.send(m.Addr, q)
		}
	}
	t.retryAt = a.now.Add(a.backoff(t.tries))
	t.tries++
}
