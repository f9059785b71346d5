package topology

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// MaxJoiners bounds how many joiners a member keeps waiting. Further ones ask again.
const MaxJoiners = 1024

// Config is what an Agent starts from.
type Config struct {
	Self  Member
	Name  string          // of the cluster
	State []byte          // the last Effects.State, nil at first
	Chain []*Epoch        // as Agent.Chain(0) gave it; empty for a node that is to join
	Seeds func() []string // addresses to ask for joining; may be nil for a member
	// Outside reports that the node at a seed was no member when it was last heard of. Such
	// seeds are asked all at once: only one that has become a member takes notice. Nil: none.
	Outside func(addr string) bool
	Seed    uint64 // for jitter

	// Fence stops the acceptance of writes at this node and reports whether it ever
	// accepted one. It does not wait: every write that it does not report sees the
	// fence. So must reads, for others may already write in the next epoch. Unfence
	// ends that, when what was learned is published. Both may be nil for a node that
	// never holds data. NewAgent itself calls Fence when the node was fenced before a
	// restart.
	Fence   func() (hasData bool)
	Unfence func()
	// Awaited reports whether a read or write waits for the fence to end. Nil: none does.
	Awaited func() bool

	// Address gives where a member answers now: it may have moved since the epoch, and so may
	// all others. Empty, or nil: where it was last heard, or what the epoch says.
	Address func(Member) string
	// Gone reports whether a member is down, and whether that is sure: then another
	// directory may take its place, which it never gets back. Nil: none is.
	Gone func(Member) (gone, sure bool)
	// Whole reports whether a member that took another directory's place has all of its
	// data. It may be late to. Nil: at once.
	Whole func(Member) bool
	// Upgraded reports whether a member has said that it reads epochs of format 2. If it is
	// nil this node cannot move data, and nodes join only while there is none.
	Upgraded func(Member) bool
	// ReadsBallots is the same for format 3. If it is nil, or Upgraded is, this node does not say so itself.
	ReadsBallots func(Member) bool
	// ReadsRoles is the same for format 4.
	ReadsRoles func(Member) bool
	// TakenFor is how long a node that is to join asks on while it is told that its id is
	// taken: the member that has it may be found to be gone.
	TakenFor time.Duration

	// Terms with Expect above 0 let a node that is to join found a cluster with its seeds
	// if there is none. Survey is then called a few times a second until there is one.
	Terms  Terms
	Survey func() Survey
}

// Effects are what the owner of an Agent must do after each call, in this order:
// persist Learned and State, synced and in one atomic batch (else Learned first: the
// chain must not end before the epoch that State is of), then publish and Send.
// Messages of an effect whose State is not durable must not go out: an acceptor that
// forgets a promise can split the cluster.
type Effects struct {
	Learned []*Epoch  // new epochs, in order
	State   []byte    // nil: as before
	Send    []Message // may be lost, repeated and reordered
	Joined  bool      // this node is now a member
	Refused error     // the join ended; wraps one of the errors of this package
}

// A Message is for the agent at Addr.
type Message struct {
	Addr string
	Body []byte
}

// An Agent is one node's part in agreeing epochs. It does no I/O, reads no clock and is
// not safe for concurrent use; what it returns depends on its inputs alone.
type Agent struct {
	cfg       Config
	rng       *rand.Rand
	now       time.Time
	fx        Effects
	chain     []*Epoch
	hash      [32]byte // of the newest epoch
	selfIndex int      // own place among its members, -1: not a member
	encoded   encodedEpoch

	// The epoch after the newest.
	acceptor      acceptor
	dirty         bool          // acceptor or fenced changed and are not in fx yet
	fenced        bool          // promised for a join; durable
	fenceDeadline time.Time     // when a fenced member decides the epoch itself
	fenceAwaited  bool          // a call has waited for that
	attempt       *epochAttempt // nil: not proposing
	round         uint64        // highest heard of
	failures      int           // attempts given up since the newest epoch
	nextAttemptAt time.Time     // no attempt for joiners starts before

	joiners      []joiner // waiting to become members, through this one, if they are reached
	replacements []joiner // waiting to take the places of members that are gone
	hasData      bool     // some member has data, or a standby joins: either takes a Movable epoch
	proposal     *Epoch   // see Propose; nil if there is none
	proposedAt   time.Time
	lastAddrs    map[uint64]string
	fetch        epochFetch
	join         joinState

	bootstrap bootstrapState
}

// NewAgent returns an agent that goes on where the one that left State and Chain stopped.
func NewAgent(cfg Config) (*Agent, error) {
	if err := checkMember(cfg.Self); err != nil {
		return nil, err
	}
	if len(cfg.Name) > MaxNameBytes {
		return nil, fmt.Errorf("topology: the cluster name is longer than %d bytes, shorten it", MaxNameBytes)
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
			return nil, fmt.Errorf("%w: the data directory is of %q, not of %q", ErrWrongCluster, e.Name, cfg.Name)
		}
		a.extendChain(e)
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

// Current returns the newest epoch, nil before the node joined.
func (a *Agent) Current() *Epoch {
	if len(a.chain) == 0 {
		return nil
	}
	return a.chain[len(a.chain)-1]
}

// Chain returns the epochs after number since. Once one is Movable, only the newest
// is kept.
func (a *Agent) Chain(since uint64) []*Epoch {
	return slices.DeleteFunc(slices.Clone(a.chain), func(e *Epoch) bool { return e.Number <= since })
}

// nextEpochNumber is the number of the epoch that is to be decided.
func (a *Agent) nextEpochNumber() uint64 {
	if cur := a.Current(); cur != nil {
		return cur.Number + 1
	}
	return 1
}

// Fenced reports whether the agent keeps this node from accepting writes.
func (a *Agent) Fenced() bool { return a.fenced }

// Heard tells that the node at addr knows that epoch: if it is newer, it is fetched.
func (a *Agent) Heard(now time.Time, addr string, epoch uint64) Effects {
	a.now = now
	a.notePeerEpoch(addr, epoch)
	return a.takeEffects()
}

// Busy reports whether Tick may have something to do. Any other call may change that.
func (a *Agent) Busy() bool {
	hasProposals := len(a.joiners) > 0 || len(a.replacements) > 0 || a.proposal != nil
	return a.Current() == nil || a.fetch.epoch != 0 || (a.selfIndex >= 0 && (a.fenced || a.attempt != nil || hasProposals))
}

// Tick repeats what may have been lost. Call it every 50 ms or so, at least while the
// agent is Busy.
func (a *Agent) Tick(now time.Time) Effects {
	a.now = now
	a.tickJoin()
	a.tickBootstrap()
	a.tickFetch()
	if a.selfIndex >= 0 {
		a.tickAttempt()
	}
	return a.takeEffects()
}

// Step takes a message. It does not keep msg. What is not a message of a peer, or of
// no use, is ignored.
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
		a.stepBootstrap(m)
		a.stepWhileJoining(m)
	} else if m.cluster == a.Current().Cluster || m.cluster == [16]byte{} || m.kind == kindJoin {
		a.stepAfterJoin(m)
	}
	return a.takeEffects()
}

func (a *Agent) stepAfterJoin(m *message) {
	cur := a.Current()
	switch m.kind {
	case kindRollCall, kindPresent:
		return
	case kindJoin:
		a.handleJoinRequest(m)
		return
	case kindFetch:
		a.markReachable(m.from)
		a.sendChain(m.from.Addr, m.slot)
		return
	case kindChain:
		a.learnChain(m)
		return
	case kindChainDelta:
		a.learnDelta(m)
		return
	}
	a.notePeerEpoch(m.from.Addr, m.epoch)
	from := cur.memberIndex(m.from)
	if from < 0 || a.selfIndex < 0 {
		if cur.Movable() { // one of the two was dismissed, and the sender may not know
			a.sendChain(m.from.Addr, m.epoch)
		}
		return
	}
	a.lastAddrs[m.from.UID] = m.from.Addr
	if m.slot <= cur.Number {
		if m.epoch < cur.Number { // the sender missed its end
			a.sendChain(m.from.Addr, m.epoch)
		}
		return
	}
	if m.slot > cur.Number+1 {
		return
	}
	a.round = max(a.round, m.ballot.round, m.other.round)
	switch m.kind {
	case kindProbe:
		a.reply(m, &message{kind: kindProbed, flag: a.checkHasData()})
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

// handlePrepare answers phase 1.
func (a *Agent) handlePrepare(m *message) {
	if formatOf(a.acceptor.value) > m.format() {
		return // the sender would have to finish an epoch that it cannot read
	}
	if m.ballot.less(a.acceptor.promised) {
		a.reply(m, &message{kind: kindReject, other: a.acceptor.promised})
		return
	}
	if m.flag && a.fenceWrites() {
		a.reply(m, &message{kind: kindReject, other: a.acceptor.promised, flag: true})
		return
	}
	a.abandonIfPreempted(m.ballot)
	a.nextAttemptAt = laterTime(a.nextAttemptAt, a.now.Add(a.backoff(2))) // leave it time to finish
	if a.fenced && a.acceptor.promised.less(m.ballot) {                   // not for a reminder: its sender may hear nobody
		a.fenceDeadline = laterTime(a.fenceDeadline, a.now.Add(a.fenceWait()))
	}
	a.dirty = a.dirty || a.acceptor.promised != m.ballot // A reminder costs no sync, or they would pile up on a slow disk.
	a.acceptor.prepare(m.ballot)
	a.reply(m, &message{kind: kindPromise, other: a.acceptor.accepted, value: a.acceptor.value})
}

// handleAccept answers phase 2.
func (a *Agent) handleAccept(m *message) {
	if _, err := a.decodeNextEpoch(m.value); err != nil {
		return
	}
	a.abandonIfPreempted(m.ballot)
	duplicate := a.acceptor.accepted == m.ballot
	if !a.acceptor.accept(m.ballot, slices.Clone(m.value)) {
		a.reply(m, &message{kind: kindReject, other: a.acceptor.promised})
		return
	}
	a.dirty = a.dirty || !duplicate
	a.reply(m, &message{kind: kindAccepted})
}

// decodeNextEpoch decodes a proposed value: it must be the epoch that follows the newest.
func (a *Agent) decodeNextEpoch(value []byte) (*Epoch, error) {
	e, err := DecodeEpoch(value)
	if err != nil {
		return nil, err
	}
	if !e.follows(a.Current(), a.hash) {
		return nil, errors.New("topology: a proposal that does not continue the chain")
	}
	return e, nil
}

// fenceWrites keeps writes out until the epoch is decided, or reports that it is too late:
// this node has data.
func (a *Agent) fenceWrites() (hasData bool) {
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
	a.fenceDeadline = a.now.Add(a.fenceWait())
	return false
}

// checkHasData reports whether this node has data, without fencing it.
func (a *Agent) checkHasData() (hasData bool) {
	if a.fenced || a.cfg.Fence == nil {
		return false
	}
	a.hasData = a.cfg.Fence() || a.hasData
	a.cfg.Unfence()
	return a.hasData
}

// learnEpoch appends the agreed epoch e and ends all that concerned its agreement.
func (a *Agent) learnEpoch(e *Epoch) {
	a.extendChain(e)
	a.fx.Learned = append(a.fx.Learned, e)
	a.acceptor = acceptor{}
	a.attempt = nil
	a.dirty = false
	a.round = 0
	a.failures = 0
	a.proposal = nil
	a.fenceAwaited = false
	if a.fenced {
		a.fenced = false
		if a.cfg.Unfence != nil {
			a.cfg.Unfence()
		}
	}
	a.joiners = slices.DeleteFunc(a.joiners, func(j joiner) bool {
		if e.memberIndex(j.Member) >= 0 {
			a.sendChain(j.Addr, 0)
			return true
		}
		if isIdentityTaken(e, j.Member) {
			a.refuseJoin(j.Addr, ErrNameTaken, "")
			return true
		}
		return j.format < e.Format() // it is told when it asks again
	})
	a.replacements = slices.DeleteFunc(a.replacements, func(j joiner) bool {
		if e.memberIndex(j.Member) >= 0 {
			a.sendChain(j.Addr, 0)
			return true
		}
		return !a.mayReplaceMember(j.Member) || j.format < e.Format()
	})
	if len(a.joiners) > 0 {
		a.nextAttemptAt = a.now.Add(a.batchWait())
	} else {
		a.nextAttemptAt = a.now.Add(a.jitter(batchDelay))
	}
}

func (a *Agent) extendChain(e *Epoch) {
	a.encoded = encodedEpoch{prev: a.Current()}
	if e.Movable() {
		a.chain = nil
		a.hasData = true
		clear(a.lastAddrs)
	}
	a.chain, a.hash = append(a.chain, e), e.Hash()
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
	m.setFormat(a.maxReadableFormat())
	a.fx.Send = append(a.fx.Send, Message{Addr: addr, Body: m.encode()})
}

// reply sends m to the sender of q, about the same slot and ballot.
func (a *Agent) reply(q, m *message) {
	m.slot = q.slot
	m.ballot = q.ballot
	a.send(q.from.Addr, m)
}

// address is where member m answers, as far as this node knows.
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

// takeEffects hands out what has gathered.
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

// State returns the last Effects.State, or what it would be.
func (a *Agent) State() []byte { return a.encodeState() }

// encodeState encodes what must survive a restart.
//
//	"kva1" | epoch to be decided 8 | fenced 1 | promised 16 | accepted 16 | value blob | CRC32C
//
// An own attempt needs no record: it begins with a promise to itself, and a later one
// has a higher ballot than that.
func (a *Agent) encodeState() []byte {
	b := binary.LittleEndian.AppendUint64([]byte(stateMagic), a.nextEpochNumber())
	b = appendFlag(b, a.fenced)
	b = appendBallot(appendBallot(b, a.acceptor.promised), a.acceptor.accepted)
	return appendChecksum(appendBlob(b, a.acceptor.value), 0)
}

// restoreState is the opposite. The state of an epoch that is known by now is void.
func (a *Agent) restoreState(b []byte) error {
	r, err := verifyMagicAndChecksum(b, stateMagic)
	if err != nil {
		return err
	}
	slot := r.uint64()
	fenced := r.byte() == 1
	acc := acceptor{promised: r.ballot(), accepted: r.ballot(), value: slices.Clone(r.blob())}
	if r.bad || len(r.rest) > 0 || acc.promised.less(acc.accepted) {
		return fmt.Errorf("%w: an agent's state with wrong fields", ErrCorrupt)
	}
	switch next := a.nextEpochNumber(); {
	case slot > next:
		return fmt.Errorf("%w: the state is of epoch %d, the chain ends at %d", ErrCorrupt, slot, next-1)
	case slot == next:
		a.acceptor = acc
		a.fenced = fenced
	}
	return nil
}

// Pace of an agent. Every wait is drawn between half and one and a half times these.
const (
	initialRetryDelay      = 100 * time.Millisecond // before a message is repeated; doubles
	maxRetryDelay          = 2 * time.Second        // up to here
	batchDelay             = 20 * time.Millisecond  // a joiner waits this long for company
	maxBatchDelay          = time.Second            // or up to here in a large cluster
	fenceTimeout           = 2 * time.Second        // then a fenced member decides the epoch itself
	maxFenceTimeout        = 16 * time.Second       // or up to here in a large or slow cluster
	maxAwaitedFenceTimeout = 5 * time.Second        // and up to here while a call waits
	joinerTimeout          = 15 * time.Second       // a joiner that stops asking is forgotten
	maxFetchTries          = 8                      // then a newer epoch has to be heard of again
	triesBeforePeerSwitch  = 3                      // then a fetch turns to the next peer that has a newer epoch
	maxDeltaTries          = 3                      // then an accept carries the whole epoch
)

// failedJoinWindow is for how many epochs a join that failed makes the members more patient.
const failedJoinWindow = 8

// jitter draws from d/2 to 3d/2.
func (a *Agent) jitter(d time.Duration) time.Duration {
	return d/2 + time.Duration(a.rng.Int64N(int64(d)))
}

// backoff draws the wait before try n.
func (a *Agent) backoff(n int) time.Duration {
	return a.jitter(min(initialRetryDelay<<min(n, 10), maxRetryDelay))
}

// batchWait draws how long joiners wait for company. It grows with the members, each of which has to
// store the epoch.
func (a *Agent) batchWait() time.Duration {
	return a.jitter(min(batchDelay*time.Duration(max(a.memberCount()/3, 1)), maxBatchDelay))
}

// fenceWait draws how long a fenced member waits for the epoch. That grows with the members, since the
// slowest must promise before the first gives up. Each join that took too long doubles it, which all
// members know by the epoch without a change that it left. So does each own attempt that was outbid.
func (a *Agent) fenceWait() time.Duration {
	wait := fenceTimeout * time.Duration(max(a.memberCount()/8, 1))
	limit := maxFenceTimeout
	if a.fenceAwaited {
		wait = fenceTimeout
		limit = maxAwaitedFenceTimeout
	}
	for i := max(len(a.chain)-failedJoinWindow, 1); i < len(a.chain); i++ {
		if slices.Equal(a.chain[i].Members, a.chain[i-1].Members) {
			wait *= 2
		}
	}
	return a.jitter(min(min(wait, limit)<<min(a.failures, 3), maxFenceTimeout))
}

// shortenFenceIfAwaited shortens the wait for the epoch when a call begins to wait too. The call goes before the joiners.
func (a *Agent) shortenFenceIfAwaited() {
	if !a.fenced || a.fenceAwaited || a.cfg.Awaited == nil || !a.cfg.Awaited() {
		return
	}
	a.fenceAwaited = true
	if soon := a.now.Add(a.fenceWait()); soon.Before(a.fenceDeadline) {
		a.fenceDeadline = soon
	}
}

// memberCount is the number of members, 0 before the first epoch.
func (a *Agent) memberCount() int {
	if cur := a.Current(); cur != nil {
		return len(cur.Members)
	}
	return 0
}
