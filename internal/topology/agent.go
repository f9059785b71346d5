package topology

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// MaxJoiners limits how many joining nodes a member queues. Further nodes must retry.
const MaxJoiners = 1024

// Config configures an Agent.
type Config struct {
	Self Member
	// Name is the name of the cluster.
	Name string
	// State is the last persisted Effects.State, or nil on the first start.
	State []byte
	// Chain holds the persisted epochs, oldest first. It is empty for a node that has yet to join.
	Chain []*Epoch
	// Seeds returns the addresses to which join requests are sent. It may be nil for a member.
	Seeds func() []string
	// Outside reports whether the seed at addr was not a cluster member when last seen. If Outside is nil, all
	// seeds count as members.
	//
	// Join requests go to one member at a time. They also go to all non-member seeds, in case one has since become
	// a member.
	Outside func(addr string) bool
	// Seed seeds the random jitter of timeouts.
	Seed uint64

	// Fence blocks this node's reads and writes, and Unfence lets them resume once the new epochs are published.
	// The agent uses them to keep an empty cluster empty while a node joins. Reads are blocked too, because they
	// could miss writes that other nodes have already made in the next epoch.
	//
	// Fence returns immediately, and reports whether this node has ever accepted a write. A concurrent write must
	// either count in that result or be blocked.
	//
	// Both functions may be nil for a node that never holds data. NewAgent calls Fence if the node was fenced
	// before a restart.
	Fence   func() (hasData bool)
	Unfence func()
	// Awaited reports whether a read or write is waiting because Fence has blocked it. Awaited may be nil.
	Awaited func() bool

	// Address returns a member's current address. Any or all members may have new addresses since the epoch was
	// agreed. If Address is nil or returns "", the agent uses the address from the member's last message, or else
	// the address in the epoch.
	Address func(Member) string
	// Gone reports whether a member is down, and whether that answer is certain. A member that is gone may be
	// replaced permanently by a node with a new data directory. If Gone is nil, no member is gone.
	Gone func(Member) (gone, sure bool)
	// Whole reports whether a member that replaced a lost data directory has recovered all of its data. The answer
	// may lag behind. If Whole is nil, a replacement counts as recovered immediately.
	Whole func(Member) bool
	// TakenFor is how long a joining node keeps retrying after the cluster replies that a member already has its
	// ID. If that member is declared dead in the meantime, the node can replace it.
	TakenFor time.Duration

	// Terms holds the bootstrap settings. If Terms.Expect is above 0 and no cluster exists, a joining node forms a
	// new cluster together with its seeds.
	Terms Terms
	// Survey returns what the caller knows about the seeds. During bootstrap it is called a few times a second.
	Survey func() Survey
}

// Effects lists what the caller of an Agent must do after each call. First it persists and syncs Learned and State
// in one atomic batch. (If that is not possible, Learned goes first, so that State is never ahead of the stored
// epochs.) Then it publishes the epochs and sends the messages.
//
// No message may be sent before State is durable: an acceptor that forgets a promise can split the cluster.
type Effects struct {
	// Learned holds the newly agreed epochs, in order.
	Learned []*Epoch
	// State is the agent's new durable state, or nil if it is unchanged.
	State []byte
	// Send holds the messages to send. They may be lost, duplicated and reordered.
	Send []Message
	// Joined is set if this node has just become a member.
	Joined bool
	// Refused is set if the join has failed permanently. It wraps one of this package's errors.
	Refused error
}

// A Message is an encoded message that the caller must send to the agent at Addr.
type Message struct {
	Addr string
	Body []byte
}

// An Agent runs the epoch agreement protocol for one node. It does no I/O and reads no clock, so its results depend
// only on its inputs. It is not safe for concurrent use.
type Agent struct {
	cfg   Config
	rng   *rand.Rand
	now   time.Time
	fx    Effects
	chain []*Epoch
	// hash is the hash of the newest epoch.
	hash [32]byte
	// selfIndex is this node's index among the newest epoch's members, or -1 if it is not a member.
	selfIndex int
	encoded   epochEncodingCache

	// The following fields hold the Paxos state for deciding the next epoch.
	acceptor acceptor
	// dirty is set if the acceptor or fenced field has changed and must be persisted.
	dirty bool
	// fenced is set while this node blocks reads and writes for a join. A node can join without copying data if the
	// cluster has none yet, so nothing may be written meanwhile. The block starts when this node promises the
	// join's Paxos ballot, and ends when the next epoch is decided. The flag is persisted.
	fenced bool
	// fenceDeadline limits how long a pending join may block this node's reads and writes. At the deadline, this
	// node proposes the next epoch itself, because any new epoch ends the block.
	fenceDeadline time.Time
	// joinDelayedCall is set once a read or write has had to wait for the pending join.
	joinDelayedCall bool
	// attempt is this node's running proposal, or nil.
	attempt *epochAttempt
	// maxBallotRound is the highest round number seen in any Paxos ballot.
	maxBallotRound uint64
	// failures counts the Paxos attempts abandoned since the newest epoch was learned.
	failures int
	// nextAttemptAt is the earliest time to start another Paxos attempt. An attempt to unblock reads and writes
	// after a stalled join may start sooner.
	nextAttemptAt time.Time

	// joiners are the nodes that have asked this member to admit them.
	joiners []joiner
	// replacements are the nodes that have asked to replace members that are gone.
	replacements []joiner
	// hasData is set once the cluster must be treated as holding data. New nodes then join without partitions, and
	// receive them later by rebalancing. Even an empty cluster is treated that way after a membership change that
	// may move data, or after a node has asked to join as a standby.
	hasData bool
	// proposal is the pending epoch that was passed to Propose, or nil.
	proposal   *Epoch
	proposedAt time.Time
	lastAddrs  map[uint64]string
	fetch      epochFetch
	join       joinState

	bootstrap bootstrapState
}

// NewAgent returns an agent that resumes from cfg.State and cfg.Chain.
func NewAgent(cfg Config) (*Agent, error) {
	if err := checkMember(cfg.Self); err != nil {
		return nil, err
	}
	if len(cfg.Name) > MaxNameBytes {
		return nil, fmt.Errorf("topology: the cluster name is longer than %d bytes; shorten it", MaxNameBytes)
	}
	if cfg.Terms.Expect > 0 && cfg.Survey == nil {
		return nil, errors.New("topology: Terms.Expect needs a Survey")
	}
	a := &Agent{cfg: cfg, rng: rand.New(rand.NewPCG(cfg.Seed, cfg.Self.UID)), selfIndex: -1, lastAddrs: make(map[uint64]string)}
	a.bootstrap.rollCall = rollCall{advertised: map[string]time.Time{}, answers: map[string]rollCallAnswer{}}
	for _, e := range cfg.Chain {
		if !e.supersedes(a.Current(), a.hash) {
			return nil, fmt.Errorf("%w: epoch %d does not continue the chain", ErrCorrupt, e.Number)
		}
		if e.Name != cfg.Name {
			return nil, fmt.Errorf("%w: the data directory belongs to %q, not to %q", ErrWrongCluster, e.Name, cfg.Name)
		}
		a.appendEpoch(e)
	}
	if len(cfg.State) > 0 {
		if err := a.restoreState(cfg.State); err != nil {
			return nil, err
		}
	}
	if a.fenced && cfg.Fence != nil {
		cfg.Fence()
	}
	return a, nil
}

// Current returns the newest epoch, or nil if the node has not joined yet.
func (a *Agent) Current() *Epoch {
	if len(a.chain) == 0 {
		return nil
	}
	return a.chain[len(a.chain)-1]
}

// Chain returns the stored epochs with numbers above afterEpoch. Older epochs may be missing, because the agent
// discards them whenever it learns a self-contained epoch (see [Epoch.Movable]).
func (a *Agent) Chain(afterEpoch uint64) []*Epoch {
	return slices.DeleteFunc(slices.Clone(a.chain), func(e *Epoch) bool { return e.Number <= afterEpoch })
}

// nextEpochNumber returns the number of the epoch to be decided next.
func (a *Agent) nextEpochNumber() uint64 {
	if cur := a.Current(); cur != nil {
		return cur.Number + 1
	}
	return 1
}

// Fenced reports whether this node is blocking reads and writes while a join is being agreed.
func (a *Agent) Fenced() (callsBlocked bool) { return a.fenced }

// Heard records that the node at peerAddr knows the given epoch. If that epoch is newer than the local one, the
// agent fetches it.
func (a *Agent) Heard(now time.Time, peerAddr string, peerEpoch uint64) Effects {
	a.now = now
	a.fetchPeerEpochIfNewer(peerAddr, peerEpoch)
	return a.takeEffects()
}

// Busy reports whether Tick may have something to do. The result can change after any other method call.
func (a *Agent) Busy() (needsTick bool) {
	hasProposals := len(a.joiners) > 0 || len(a.replacements) > 0 || a.proposal != nil
	return a.Current() == nil || a.fetch.epoch != 0 || (a.selfIndex >= 0 && (a.fenced || a.attempt != nil || hasProposals))
}

// Tick handles timeouts and resends messages that may have been lost. Call it about every 50 ms, at least while the
// agent is Busy.
func (a *Agent) Tick(now time.Time) Effects {
	a.now = now
	a.tickJoin()
	a.tickBootstrap()
	a.tickEpochFetch()
	if a.selfIndex >= 0 {
		a.tickPaxosAttempt()
	}
	return a.takeEffects()
}

// Step handles a message from a peer. It ignores malformed and irrelevant messages, and does not retain msg.
func (a *Agent) Step(now time.Time, msg []byte) Effects {
	a.now = now
	m, err := decodeMessage(msg)
	if err == nil && m.kind == kindRollCall {
		a.answerRollCall(m)
	}
	if err != nil || m.from.Is(a.cfg.Self) {
		return a.takeEffects()
	}
	if a.Current() == nil {
		a.handleBootstrapMessage(m)
		a.handleMessageAsJoiner(m)
	} else if m.cluster == a.Current().Cluster || m.cluster == [16]byte{} || m.kind == kindJoin {
		a.handleMessageAsMember(m)
	}
	return a.takeEffects()
}

func (a *Agent) handleMessageAsMember(m *message) {
	cur := a.Current()
	switch m.kind {
	case kindRollCall, kindRollCallReply:
		return
	case kindJoin:
		a.handleJoinRequest(m)
		return
	case kindFetch:
		a.markJoinerReachable(m.from)
		a.sendEpochsAfter(m.from.Addr, m.slot)
		return
	case kindChain:
		a.learnReceivedEpochs(m)
		return
	case kindChainDelta:
		a.learnEpochFromDelta(m)
		return
	}
	a.fetchPeerEpochIfNewer(m.from.Addr, m.epoch)
	from := cur.memberIndex(m.from)
	if from < 0 || a.selfIndex < 0 {
		if cur.Movable() {
			// Either the sender or this node is no longer a member. Send the newest epoch in case the sender has
			// missed the removal.
			a.sendEpochsAfter(m.from.Addr, m.epoch)
		}
		return
	}
	a.lastAddrs[m.from.UID] = m.from.Addr
	if m.slot <= cur.Number {
		if m.epoch < cur.Number {
			// The message is about an epoch that is already decided, so send the epochs that the sender has missed.
			a.sendEpochsAfter(m.from.Addr, m.epoch)
		}
		return
	}
	if m.slot > cur.Number+1 {
		return
	}
	a.maxBallotRound = max(a.maxBallotRound, m.ballot.round, m.acceptorBallot.round)
	switch m.kind {
	case kindProbe:
		a.reply(m, &message{kind: kindProbeReply, flag: a.checkHasData()})
	case kindPrepare:
		a.handlePrepare(m)
	case kindAccept:
		a.handleAccept(m)
	case kindAcceptDelta:
		m.value = applyDelta(cur, m.value)
		a.handleAccept(m)
	default:
		if a.attempt != nil && a.attempt.ballot == m.ballot && cur.Standing(from).Votes() {
			a.handleAttemptReply(from, m)
		}
	}
}

// handlePrepare answers a Paxos phase 1 request.
func (a *Agent) handlePrepare(m *message) {
	if m.ballot.less(a.acceptor.promised) {
		a.reply(m, &message{kind: kindReject, acceptorBallot: a.acceptor.promised})
		return
	}
	if m.flag && a.blockCallsUnlessNodeHasData() {
		a.reply(m, &message{kind: kindReject, acceptorBallot: a.acceptor.promised, flag: true})
		return
	}
	a.abandonIfPreempted(m.ballot)
	// Postpone this node's own proposals, so that they do not preempt the sender's ballot.
	a.nextAttemptAt = laterTime(a.nextAttemptAt, a.now.Add(a.backoff(2)))
	if a.fenced && a.acceptor.promised.less(m.ballot) {
		// Give the pending join more time, but only for a new ballot. If resent requests extended the deadline too,
		// a proposer that never receives replies could keep reads and writes blocked forever.
		a.fenceDeadline = laterTime(a.fenceDeadline, a.now.Add(a.maxTimeToBlockCallsForJoin()))
	}
	// Persist the promise only if it is new. Otherwise repeated requests would pile up syncs on a slow disk.
	a.dirty = a.dirty || a.acceptor.promised != m.ballot
	a.acceptor.prepare(m.ballot)
	a.reply(m, &message{kind: kindPromise, acceptorBallot: a.acceptor.accepted, value: a.acceptor.value})
}

// handleAccept answers a Paxos phase 2 request.
func (a *Agent) handleAccept(m *message) {
	if _, err := a.decodeNextEpoch(m.value); err != nil {
		return
	}
	a.abandonIfPreempted(m.ballot)
	duplicate := a.acceptor.accepted == m.ballot
	if !a.acceptor.accept(m.ballot, slices.Clone(m.value)) {
		a.reply(m, &message{kind: kindReject, acceptorBallot: a.acceptor.promised})
		return
	}
	a.dirty = a.dirty || !duplicate
	a.reply(m, &message{kind: kindAccepted})
}

// decodeNextEpoch decodes a proposed epoch and checks that it directly follows the newest epoch.
func (a *Agent) decodeNextEpoch(value []byte) (*Epoch, error) {
	e, err := DecodeEpoch(value)
	if err != nil {
		return nil, err
	}
	if !e.isDirectSuccessorOf(a.Current(), a.hash) {
		return nil, errors.New("topology: a proposal that does not continue the chain")
	}
	return e, nil
}

// blockCallsUnlessNodeHasData blocks reads and writes until the next epoch is decided. This keeps an empty cluster empty, so
// that a node can join without copying data. If there already is data, it blocks nothing and returns true.
func (a *Agent) blockCallsUnlessNodeHasData() (hasData bool) {
	if a.fenced {
		return false
	}
	if a.cfg.Fence != nil && (a.hasData || a.cfg.Fence()) {
		a.hasData = true
		a.cfg.Unfence()
		return true
	}
	a.fenced = true
	a.dirty = true
	a.fenceDeadline = a.now.Add(a.maxTimeToBlockCallsForJoin())
	return false
}

// checkHasData reports whether this node has data. It briefly blocks reads and writes, so that the check cannot
// race with a write.
func (a *Agent) checkHasData() (hasData bool) {
	if a.fenced || a.cfg.Fence == nil {
		return false
	}
	a.hasData = a.cfg.Fence() || a.hasData
	a.cfg.Unfence()
	return a.hasData
}

// learnEpoch appends the agreed epoch e, resets the Paxos state, and unblocks reads and writes.
func (a *Agent) learnEpoch(e *Epoch) {
	a.appendEpoch(e)
	a.fx.Learned = append(a.fx.Learned, e)
	a.acceptor = acceptor{}
	a.attempt = nil
	a.dirty = false
	a.maxBallotRound = 0
	a.failures = 0
	a.proposal = nil
	a.joinDelayedCall = false
	if a.fenced {
		a.fenced = false
		if a.cfg.Unfence != nil {
			a.cfg.Unfence()
		}
	}
	a.joiners = slices.DeleteFunc(a.joiners, func(j joiner) bool {
		if e.memberIndex(j.Member) >= 0 {
			a.sendEpochsAfter(j.Addr, 0)
			return true
		}
		if isIdentityTaken(e, j.Member) {
			a.refuseJoin(j.Addr, ErrNameTaken, "")
			return true
		}
		return false
	})
	a.replacements = slices.DeleteFunc(a.replacements, func(j joiner) bool {
		if e.memberIndex(j.Member) >= 0 {
			a.sendEpochsAfter(j.Addr, 0)
			return true
		}
		return !a.mayReplaceMember(j.Member)
	})
	if len(a.joiners) > 0 {
		a.nextAttemptAt = a.now.Add(a.delayToCollectJoiningNodes())
	} else {
		a.nextAttemptAt = a.now.Add(a.jitter(batchDelay))
	}
}

func (a *Agent) appendEpoch(e *Epoch) {
	a.encoded = epochEncodingCache{prev: a.Current()}
	if e.Movable() {
		a.chain = nil
		a.hasData = true
		clear(a.lastAddrs)
	}
	a.chain = append(a.chain, e)
	a.hash = e.Hash()
	a.selfIndex = e.memberIndex(a.cfg.Self)
	if a.selfIndex >= 0 && e.Standing(a.selfIndex).Expelled {
		a.selfIndex = -1
	}
}

// send queues a message to addr.
func (a *Agent) send(addr string, m *message) {
	m.from.ID = a.cfg.Self.ID
	m.from.Addr = a.cfg.Self.Addr
	m.from.UID = a.cfg.Self.UID
	if cur := a.Current(); cur != nil {
		m.cluster = cur.Cluster
		m.epoch = max(m.epoch, cur.Number)
	}
	a.fx.Send = append(a.fx.Send, Message{Addr: addr, Body: m.encode()})
}

// reply sends m to the sender of request, with the request's Paxos slot and ballot.
func (a *Agent) reply(request, m *message) {
	m.slot = request.slot
	m.ballot = request.ballot
	a.send(request.from.Addr, m)
}

// address returns the best known address of member m.
func (a *Agent) address(m Member) string {
	if a.cfg.Address != nil {
		if addr := a.cfg.Address(m); addr != "" {
			return addr
		}
	}
	if addr, ok := a.lastAddrs[m.UID]; ok {
		return addr
	}
	return m.Addr
}

// takeEffects returns the accumulated effects and resets them.
func (a *Agent) takeEffects() Effects {
	fx := a.fx
	a.fx = Effects{}
	if a.dirty {
		fx.State = a.encodeState()
		a.dirty = false
	}
	return fx
}

const stateMagic = "kva1"

// State returns the agent's current durable state, encoded like Effects.State.
func (a *Agent) State() []byte { return a.encodeState() }

// encodeState encodes the state that must survive a restart. The encoding is, with sizes in bytes:
//
//	"kva1" | epoch to be decided 8 | fenced 1 | promised 16 | accepted 16 | value blob | CRC32C
//
// The proposer state is not stored. This node promises each of its own ballots before using it, so the stored
// promise keeps it from reusing a ballot after a restart.
func (a *Agent) encodeState() []byte {
	b := binary.LittleEndian.AppendUint64([]byte(stateMagic), a.nextEpochNumber())
	b = appendFlag(b, a.fenced)
	b = appendBallot(appendBallot(b, a.acceptor.promised), a.acceptor.accepted)
	return appendChecksum(appendBlob(b, a.acceptor.value), 0)
}

// restoreState loads the output of encodeState. It ignores state for an epoch that has since been decided.
func (a *Agent) restoreState(b []byte) error {
	r, err := verifyMagicAndChecksum(b, stateMagic)
	if err != nil {
		return err
	}
	slot := r.uint64()
	fenced := r.byte() == 1
	acc := acceptor{promised: r.ballot(), accepted: r.ballot(), value: slices.Clone(r.blob())}
	if r.bad || len(r.rest) > 0 || acc.promised.less(acc.accepted) {
		return fmt.Errorf("%w: an agent's state with invalid fields", ErrCorrupt)
	}
	switch next := a.nextEpochNumber(); {
	case slot > next:
		return fmt.Errorf("%w: the state is for epoch %d, but the chain ends at %d", ErrCorrupt, slot, next-1)
	case slot == next:
		a.acceptor = acc
		a.fenced = fenced
	}
	return nil
}

// These constants set an agent's timing. Delays are randomized to between 0.5 and 1.5 times their value.
const (
	// initialRetryDelay is the delay before a message is first resent. It doubles up to maxRetryDelay.
	initialRetryDelay = 100 * time.Millisecond
	maxRetryDelay     = 2 * time.Second
	// batchDelay is how long a member collects joiners before it proposes an epoch. In a large cluster the delay
	// grows up to maxBatchDelay.
	batchDelay    = 20 * time.Millisecond
	maxBatchDelay = time.Second
	// While a node joins a cluster that has no data yet, the members block reads and writes, so that there is
	// nothing to copy. After fenceTimeout, a member ends the block by proposing the next epoch itself. In a large
	// or slow cluster the timeout grows up to maxFenceTimeout.
	fenceTimeout    = 2 * time.Second
	maxFenceTimeout = 16 * time.Second
	// maxClientWaitForJoin is the longest timeout for a node's join while that join is blocking a client's read or
	// write.
	maxClientWaitForJoin = 5 * time.Second
	// joinerTimeout is how long a joiner is remembered after its last request.
	joinerTimeout = 15 * time.Second
	// maxFetchTries is how many times a missing epoch is requested before the agent gives up. It starts again when
	// a peer next mentions that epoch.
	maxFetchTries = 8
	// triesBeforePeerSwitch is the number of unanswered requests after which an epoch may be fetched from another
	// peer.
	triesBeforePeerSwitch = 3
	// maxDeltaTries is how many times a Paxos accept request carries only the changes since the previous epoch.
	// Further retries carry the whole epoch.
	maxDeltaTries = 3
)

// failedJoinWindow is the number of recent epochs in which failed joins are counted. Each failure doubles the
// timeout of the next join.
const failedJoinWindow = 8

// jitter returns a random duration between d/2 and 3d/2.
func (a *Agent) jitter(d time.Duration) time.Duration {
	return d/2 + time.Duration(a.rng.Int64N(int64(d)))
}

// backoff returns the randomized delay before the retry with the given number.
func (a *Agent) backoff(retry int) time.Duration {
	return a.jitter(min(initialRetryDelay<<min(retry, 10), maxRetryDelay))
}

// delayToCollectJoiningNodes returns how long to collect joining nodes for one epoch. The delay grows with the number of
// members, because each member has to store the epoch.
func (a *Agent) delayToCollectJoiningNodes() time.Duration {
	return a.jitter(min(batchDelay*time.Duration(max(a.memberCount()/3, 1)), maxBatchDelay))
}

// maxTimeToBlockCallsForJoin returns how long a member blocks reads and writes while it waits for a join to be agreed.
//
// A join fails if any member gives up before the slowest has answered. The timeout therefore grows with the cluster
// size, and doubles after each recent failed attempt.
func (a *Agent) maxTimeToBlockCallsForJoin() time.Duration {
	wait := fenceTimeout * time.Duration(max(a.memberCount()/8, 1))
	limit := maxFenceTimeout
	if a.joinDelayedCall {
		wait = fenceTimeout
		limit = maxClientWaitForJoin
	}
	for i := max(len(a.chain)-failedJoinWindow, 1); i < len(a.chain); i++ {
		// Double the wait for each recent join that timed out. The members abandon such a join by agreeing on an
		// epoch that leaves the membership unchanged.
		if slices.Equal(a.chain[i].Members, a.chain[i-1].Members) {
			wait *= 2
		}
	}
	return a.jitter(min(min(wait, limit)<<min(a.failures, 3), maxFenceTimeout))
}

// shortenJoinTimeoutIfCallsWait makes a pending join time out sooner if a client's read or write is waiting for it.
// Client calls have priority over joining nodes.
func (a *Agent) shortenJoinTimeoutIfCallsWait() {
	if !a.fenced || a.joinDelayedCall || a.cfg.Awaited == nil || !a.cfg.Awaited() {
		return
	}
	a.joinDelayedCall = true
	if soon := a.now.Add(a.maxTimeToBlockCallsForJoin()); soon.Before(a.fenceDeadline) {
		a.fenceDeadline = soon
	}
}

// memberCount returns the number of members, or 0 before the first epoch.
func (a *Agent) memberCount() int {
	if cur := a.Current(); cur != nil {
		return len(cur.Members)
	}
	return 0
}
