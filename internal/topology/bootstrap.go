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
	// gatherDelay is the delay between reaching a quorum and proposing the first epoch. It lets nodes that are not
	// seeds announce themselves.
	gatherDelay = 2 * rollCallInterval
	// absentSeedDelay is the delay before proposing the first epoch if some seed does not answer. That seed may be
	// starting, or may be a member of an existing cluster.
	absentSeedDelay = 5 * time.Second
	// maxBootstrapDoublings limits the exponential backoff between attempts to form a new cluster.
	maxBootstrapDoublings = 6
)

// Terms holds the settings that nodes must share to bootstrap a cluster together.
type Terms struct {
	// Expect is the number of votes needed to bootstrap. If it is 0, this node only joins existing clusters.
	Expect int
	// Partitions and N are the partition count and replica count, as in ring.New.
	Partitions, N int
	Sloppy        bool
	Policy        Policy
	// Source is a fingerprint of the backup location from which the new cluster is restored, or 0. The agent fills
	// it in from Survey.Source.
	Source uint64
}

// A Survey holds what the caller of an Agent knows about the seeds.
type Survey struct {
	// Addrs lists every seed address once, including this node's.
	Addrs []string
	// Member is set if one of the seeds is a member of a cluster.
	Member bool
	// Wait is the reason why no cluster may be bootstrapped now, or nil.
	Wait error
	// Origin identifies the backup from which the new cluster is restored, if any. It is stored in the first epoch
	// if this node proposes that epoch.
	Origin string
	// Source is a fingerprint of the location from which the backup is restored, or 0 if there is no backup. Nodes
	// with the same fingerprint can read the same backups.
	Source uint64
}

// bootstrapState is the state of a node that is agreeing on the first epoch with other nodes. The votes are in
// Agent.acceptor and Agent.attempt, as for any epoch.
//
// The node polls the seeds until Terms.Expect of them answer, waits briefly for more nodes, and then runs both
// phases of Paxos. It starts over if the voters change. If a member of an existing cluster answers, the node stops
// bootstrapping and only tries to join.
//
//	calling the roll --Expect seeds answer--> gathering --> preparing --> accepting --> learned
//	   ^     |                                    |             |             |
//	   |     +--> a member answers: only joins    |             |             |
//	   +---------------- the voters change -------+-------------+-------------+
type bootstrapState struct {
	rollCall
	// clusterExists is set once this node has seen an existing cluster. It stays set, so that the node cannot form
	// a second cluster if the first becomes unreachable.
	clusterExists bool
	// voters lists the seeds that vote on the first epoch. It is nil while the conditions for forming a cluster are
	// not met.
	voters []Member
	// quorumSince is when the number of responding seeds last became large enough to form a cluster.
	quorumSince time.Time
	// waitReason explains why this node may not vote on the first epoch yet.
	waitReason error
	// attemptErr explains why the last attempt did not make this node a member.
	attemptErr error
}

var (
	errClusterExists = errors.New("topology: there is a cluster already; it lets a new node in when most members are up " +
		"(all, before the first write), and a node that lost its directory once they have declared the old node dead; " +
		"so wait, and only if that whole cluster is permanently gone, restart this node to form a new one")
	errVoting = errors.New("topology: enough nodes answer, and are about to form the cluster")
)

// Waiting returns the reason why this node has not yet formed or joined a cluster, as of the last Tick. It returns
// nil if the node is not bootstrapping (see Terms.Expect).
func (a *Agent) Waiting() (reason error) {
	switch f := &a.bootstrap; {
	case !a.isBootstrapping():
		return nil
	case f.clusterExists:
		return errClusterExists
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
	f.voters, f.waitReason = a.votersForNewCluster()
	if !slices.Equal(before, f.voters) {
		// Drop the running Paxos attempt. It counts votes by index in the list of voters, which has just changed.
		a.attempt = nil
	}
	if before == nil {
		f.quorumSince = a.now
	}
	delay := gatherDelay
	if len(f.unreachableSeeds()) > 0 {
		delay = absentSeedDelay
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

// handleBootstrapMessage handles a bootstrap message on a node that is not yet a member.
func (a *Agent) handleBootstrapMessage(m *message) {
	f := &a.bootstrap
	f.clusterExists = f.clusterExists || m.cluster != [16]byte{}
	if !a.isBootstrapping() || f.clusterExists {
		return
	}
	if m.kind == kindJoin || m.kind == kindRollCall || m.kind == kindRollCallReply {
		a.recordDiscoveredPeer(m)
		return
	}
	from := slices.IndexFunc(f.voters, m.from.Is)
	if from < 0 || m.slot != 1 {
		return
	}
	a.maxBallotRound = max(a.maxBallotRound, m.ballot.round, m.acceptorBallot.round)
	switch t := a.attempt; {
	case m.kind == kindPrepare && !m.flag:
		a.handlePrepare(m)
	case m.kind == kindAccept:
		a.handleAccept(m)
	case t == nil || t.ballot != m.ballot:
	case m.kind == kindPromise:
		t.recordPromise(from, m.acceptorBallot, slices.Clone(m.value))
		a.advanceBootstrap()
	case m.kind == kindAccepted && t.recordAccepted(from):
		a.announceFirstEpoch()
	case m.kind == kindReject:
		a.abandonPaxosAttempt()
	}
	if m.kind == kindPrepare || m.kind == kindAccept || m.kind == kindReject {
		// Another node is proposing. Delay this node's next attempt, to avoid preempting it.
		a.nextAttemptAt = laterTime(a.nextAttemptAt, a.now.Add(a.withBootstrapBackoff(a.backoff(2))))
	}
}

// withBootstrapBackoff doubles wait for every two Paxos rounds tried so far.
//
// Forming a cluster may need the vote of a node with a slow disk. With fixed delays, the other nodes might time out
// in every round before that node has synced its vote.
func (a *Agent) withBootstrapBackoff(wait time.Duration) time.Duration {
	return wait << min(a.maxBallotRound/2, maxBootstrapDoublings)
}

// proposeFirstEpoch starts Paxos phase 1 for the first epoch.
//
// Forming a cluster takes q votes, where q is normally Terms.Expect. The Paxos proposer always waits for a
// majority, so it is told that there are 2q−1 voters. Any two quorums still overlap, because votersForNewCluster allows
// at most 2q−1 seeds.
func (a *Agent) proposeFirstEpoch() {
	a.maxBallotRound = max(a.maxBallotRound, a.acceptor.promised.round) + 1
	quorum := a.cfg.Terms.Expect
	if a.cfg.Terms.Policy.Owners > 0 {
		quorum = len(a.bootstrap.voters)
	}
	t := &epochAttempt{proposer: proposer{ballot: ballot{a.maxBallotRound, a.cfg.Self.UID}, voterCount: 2*quorum - 1}}
	a.acceptor.prepare(t.ballot)
	a.attempt = t
	a.dirty = true
	t.recordPromise(slices.IndexFunc(a.bootstrap.voters, a.cfg.Self.Is), a.acceptor.accepted, a.acceptor.value)
	a.sendBootstrapRequests()
	a.advanceBootstrap()
}

// advanceBootstrap starts Paxos phase 2 once there are enough promises.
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
		a.abandonPaxosAttempt()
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

// encodeFirstEpoch encodes the first epoch of a new cluster, made of the voters and all other nodes that answer.
func (a *Agent) encodeFirstEpoch() (_ []byte, err error) {
	f := &a.bootstrap
	terms := a.cfg.Terms
	e := &Epoch{Name: a.cfg.Name, Number: 1, Sloppy: terms.Sloppy, Members: f.reachableNodes(f.voters)}
	if terms.Policy.Owners > 0 || terms.Source != 0 {
		// Start the cluster with only the seeds that voted. The other nodes' settings have not been checked, and
		// might name a different ownership policy or a different backup to restore.
		e.Members = f.voters
	}
	e.Origin = f.survey.Origin
	e.Policy = terms.Policy
	withVolumes := f.selectWithVolumes(e.Members)
	e.Policy.Persistent = len(withVolumes) > 0
	if e.Policy.Persistent {
		e.Members = withVolumes
	}
	e.Members = terms.Policy.pickInitialOwners(e.Members)
	binary.LittleEndian.PutUint64(e.Cluster[:], a.rng.Uint64())
	// Use this node's UID, which is never zero, as half of the cluster ID. A zero ID would mean "no cluster".
	binary.LittleEndian.PutUint64(e.Cluster[8:], a.cfg.Self.UID)
	var nodes []ring.Node
	for _, m := range e.Members {
		nodes = append(nodes, m.Node)
	}
	if e.Ring, err = ring.New(terms.Partitions, terms.N, nodes); err != nil {
		return nil, fmt.Errorf("topology: the nodes that answer make no cluster; "+
			"see that not all are proxies, and check their data centres: %w", err)
	}
	return e.AppendBinary(nil)
}

// announceFirstEpoch sends the chosen first epoch to its members. Paxos may have chosen an earlier proposal that
// omits this node. This node must then join like any new node.
func (a *Agent) announceFirstEpoch() {
	value := a.attempt.value
	a.abandonPaxosAttempt()
	e, err := a.decodeNextEpoch(value)
	if err != nil {
		return
	}
	if e.memberIndex(a.cfg.Self) >= 0 {
		a.learnEpoch(e)
		a.join = joinState{}
		a.fx.Joined = true
	} else {
		a.bootstrap.attemptErr = errors.New("topology: a cluster was agreed on without this node, and none of its members answers; " +
			"start them, or if they are permanently gone, start all nodes with empty directories")
	}
	for _, m := range e.Members {
		if !m.Is(a.cfg.Self) {
			a.send(m.Addr, &message{kind: kindChain, epochs: [][]byte{value}})
		}
	}
}

// sendBootstrapRequests sends the current phase's request to every voter that has not answered it.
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
