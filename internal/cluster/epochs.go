package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store/clock"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/vclock"
)

func (m *membership) openAgent(self topology.Member, chain []*topology.Epoch, state []byte) (err error) {
	config := topology.Config{
		Self: self, Name: m.cluster.cfg.Cluster, State: state, Chain: chain, Seed: m.cluster.randomSeed(),
		Seeds: m.joinableSeeds, Outside: m.isNonMember, TakenFor: 2 * m.cluster.cfg.deadAfter(),
		Fence: m.cluster.store.JoinFence.Raise, Unfence: func() { m.unfence = true }, Awaited: m.cluster.store.JoinFence.Awaited,
		Address: m.gossipAddr, Gone: m.isMemberGone, Whole: m.isNotReplacing,
		Terms: m.bootstrapTerms(), Survey: m.describeSeeds,
	}
	if m.cluster.Reads(2) {
		config.Upgraded = m.gossipFlagChecker(flagFormat2)
	}
	if m.cluster.Reads(3) {
		config.ReadsBallots = m.gossipFlagChecker(flagFormat3)
	}
	if m.cluster.Reads(4) {
		config.ReadsRoles = m.gossipFlagChecker(flagFormat4)
	}
	m.agent, err = topology.NewAgent(config)
	if m.cluster.store.Damage.KeysLost() && errors.Is(err, topology.ErrCorrupt) { // the state is of a lost epoch
		config.State = nil
		m.agent, err = topology.NewAgent(config)
	}
	switch {
	case errors.Is(err, topology.ErrCorrupt):
		return fmt.Errorf("%w: %w", errs.Corrupt, err)
	case err != nil:
		return errs.Invalidf("%w", err)
	}
	return nil
}

// agentTime is the time that the agent is told. An agreement takes four syncs or more, so on a slow disk a proposal
// would lapse, or be outbid, before it could be chosen.
func (m *membership) agentTime(now time.Time) time.Time {
	return m.agentClock.At(now, &m.cluster.store.Keys.SyncTime)
}

// applyEffects carries out what the agent asks for, in order. What the disk does not take stays
// pending, and so does all that follows it.
func (m *membership) applyEffects(effects ...topology.Effects) error {
	for m.pending = append(m.pending, effects...); len(m.pending) > 0; m.pending = m.pending[1:] {
		if err := m.persistAndSend(m.pending[0]); isDiskUnwritable(err) {
			return nil
		} else if err != nil {
			return fmt.Errorf("kvstore: saving the cluster's state: %w", err)
		}
	}
	m.pending = nil
	return nil
}

// isDiskUnwritable reports whether err is a state of the disk in which the node stays a
// member: others can read from it. Overloaded is also a lack of descriptors.
func isDiskUnwritable(err error) bool {
	return errs.Is(err, errs.NoSpace, errs.Overloaded, errs.ReadOnly, errs.Uncertain)
}

// persistAndSend makes the agent's state durable, publishes what it learned, and only then sends
// its messages (rule: epoch-durable).
func (m *membership) persistAndSend(e topology.Effects) (err error) {
	if len(e.Learned) > 0 || e.State != nil {
		if err := m.cluster.store.RaiseFormat(m.agent.Format()); err != nil {
			return err
		}
	}
	if len(e.Learned) > 0 {
		err = m.installEpochs(e.Learned, e.State)
	} else {
		err = m.cluster.store.SaveEpochs(e.State, nil)
	}
	if err != nil {
		return err
	}
	if m.unfence { // not before the epoch that it was raised for is in force here
		m.unfence = false
		m.cluster.store.JoinFence.Lower()
	}
	for _, msg := range e.Send {
		m.send(msg.Addr, replica.OpTopology, msg.Body)
	}
	if errors.Is(e.Refused, topology.ErrNameTaken) {
		m.setFatalError(wording.Errorf("%w: %w, and the node of that one runs; end it, or choose another {Options.NodeID|--node-id} and an empty directory; if that directory is lost, {Status|'kvctl status'} at a member says what to do", errs.JoinRefused, e.Refused))
	} else if e.Refused != nil {
		m.setFatalError(fmt.Errorf("%w: %w", errs.JoinRefused, e.Refused))
	}
	return nil
}

// installEpochs puts new epochs in force.
func (m *membership) installEpochs(epochs []*topology.Epoch, state []byte) error {
	old := m.cluster.View()
	joined := old == nil
	chain := m.agent.Chain(0)
	if err := m.cluster.store.Enter(chain, state, m.publishNewEpoch); err != nil {
		return err
	}
	m.epochLearnedAt = run.Now()
	if !joined {
		m.forgetDismissed(old)
	} else if m.cluster.mux != nil {
		m.seeds.homeEpoch.Store(nil)
		m.seeds.changed.Store(true)
		m.inquiries.reset()
		m.disconnectOtherClusters()
	}
	m.checkMembership()
	if err := m.cluster.cfg.CheckOptions(m.cluster.View()); joined && err != nil {
		m.cluster.life.Logger.Error("kvstore: this node has joined, but its options do not fit the cluster", "err", err)
		m.optionsErr.Store(&err)
	}
	m.saveIdentity(chain)
	for _, e := range epochs {
		m.cluster.life.Logger.Info("kvstore: new epoch", "epoch", e.Number, "members", len(e.Members))
		m.cluster.cfg.EpochLearned(e.Number, len(e.Members))
	}
	return nil
}

// saveIdentity brings the second copy of the epochs up to date. On a slow disk the loop does not wait for its two syncs, or
// the others would take this node for dead at each epoch, and cancel the move that brings it data (TestSimSlowJoinerOfOneNode).
func (m *membership) saveIdentity(chain []*topology.Epoch) {
	m.newestChain.Store(&chain)
	save := func() {
		m.savingIdentity.Lock()
		defer m.savingIdentity.Unlock()
		m.cluster.store.SaveIdentity(*m.newestChain.Load())
	}
	if m.cluster.store.Keys.SyncTime.IsSlow() {
		m.cluster.life.Go(save)
	} else {
		save()
	}
}

// checkMembership takes this node out of service if it is no member, or about to be none.
func (m *membership) checkMembership() {
	v := m.cluster.View()
	switch uid := m.cluster.store.Self.UID; {
	case v.Self >= 0 && !v.Departing(int(v.Self)):
		return
	case v.Self >= 0:
		if !v.Standing(int(v.Self)).Lost {
			m.departedAt.Store(new(run.Now()))
		}
	case m.cluster.cfg.Rejoin && m.cluster.mux != nil && m.shouldRejoin():
		m.setFatalError(fmt.Errorf("%w: this node is no member any more; %w", errs.JoinRefused, ErrReopen))
	case v.Successor(uid) != uid:
		m.setFatalError(wording.Errorf("%w: %w; it has taken this one's place while this node was away, and has its data: this directory is not needed any more; if that node is gone too, start this one with {Options.Rejoin|--rejoin}", errs.JoinRefused, topology.ErrNameTaken))
	default:
		m.setFatalError(errDismissed)
	}
	m.cluster.ready.Store(false)
}

// shouldRejoin reports whether a node with Rejoin that finds itself dismissed is to join again. One that
// was told to leave while this process ran stays out, unless a policy chooses the members.
func (m *membership) shouldRejoin() bool {
	return m.cluster.cfg.Policy.Owners > 0 || m.wasLeaving || (m.readyAt.IsZero() && !m.cluster.Trusted())
}

// askSeedForEpoch has a member that hears from too few voters ask one of its seeds for a newer epoch. All
// the members that it knows may have been replaced while it was away.
func (m *membership) askSeedForEpoch() {
	v := m.cluster.View()
	seeds := m.seeds.addrs()
	if v.Policy.Owners == 0 || len(seeds) == 0 || m.cluster.clocks.knownClockCount() >= replica.Majority(v.Voters()) {
		return
	}
	m.nextSeed++
	m.askForEpoch(seeds[m.nextSeed%len(seeds)])
}

// askForEpoch asks the node at addr for the epochs after the newest one of this member.
func (m *membership) askForEpoch(addr string) {
	v := m.cluster.View()
	self := v.Members[v.Self]
	self.Addr = m.cluster.mux.Addr()
	m.send(addr, replica.OpTopology, topology.Inquiry(self, v.Number))
}

// forgetDismissed drops what is kept about the members of an earlier view that are none any more.
func (m *membership) forgetDismissed(old *View) {
	for _, n := range old.Nodes {
		if m.cluster.View().Node(n.UID) == nil && !n.Local() {
			m.lastUse[n.Addr] = run.Now() // so that closeIdle ends the dialing
			m.cluster.clocks.forgetMember(&n)
		}
	}
}

var errDismissed = wording.Errorf("%w: this node has left the cluster or was removed; to join again as an empty node, start it with {Options.Rejoin|--rejoin}, which sets its old data aside, or with an empty directory", errs.JoinRefused)

// ErrReopen is kvstore.ErrReopen.
var ErrReopen = wording.Errorf("{close it and open it again|it starts again}, and it joins as an empty node")

// proposeTimeout is how long Propose waits. The agent tries for longer than that.
const proposeTimeout = 2 * time.Second

// Propose has the members agree on next, which was made of the epoch of v: see topology.Agent. It
// returns nil as soon as there is any epoch after v's, and Timeout if there is none after some
// seconds. next may still be agreed then.
func (c *Cluster) Propose(ctx context.Context, v *View, next *topology.Epoch, despite ...string) error {
	return c.callAgent(ctx, v, func(now time.Time) (topology.Effects, error) { return c.members.agent.Propose(now, next, despite...) })
}

// Force is Propose without the others' agreement.
func (c *Cluster) Force(ctx context.Context, v *View, next *topology.Epoch) error {
	return c.callAgent(ctx, v, func(now time.Time) (topology.Effects, error) { return c.members.agent.Force(now, next) })
}

func (c *Cluster) callAgent(ctx context.Context, v *View, call func(time.Time) (topology.Effects, error)) error {
	refused := make(chan error, 1)
	deadline := run.Now().Add(proposeTimeout)
	c.members.enqueue(loopEvent{call: func(now time.Time) topology.Effects {
		effects, err := call(now)
		refused <- err
		return effects
	}})
	if why, err := run.Wait(ctx, deadline, refused); why != nil || err != nil {
		return cmp.Or(why, err)
	}
	return c.AwaitEpoch(ctx, v.Number+1, deadline)
}

// DeadAfter is how long it takes, with a margin, until a silent member counts as dead.
func (c *Cluster) DeadAfter() time.Duration { return c.cfg.deadAfter() }

// gossipFlagChecker gives a function that reports whether a member's last word in gossip had the flag.
func (m *membership) gossipFlagChecker(flag byte) func(topology.Member) bool {
	return func(member topology.Member) bool {
		g, _ := m.gossipState(member)
		return gossipMeta(g.Meta).hasFlag(flag)
	}
}

// gossipAddr is where gossip last heard of a member, or "".
func (m *membership) gossipAddr(member topology.Member) string {
	g, _ := m.gossipState(member)
	return g.Addr
}

// isMemberGone reports whether a member is dead, or was never heard of for as long as that takes.
func (m *membership) isMemberGone(member topology.Member) (gone, sure bool) {
	if g, ok := m.gossipState(member); ok {
		return g.State == gossip.Dead, g.State != gossip.Suspect
	}
	gone = run.Since(m.epochLearnedAt) > m.cluster.cfg.deadAfter()
	return gone, gone
}

// isNotReplacing reports whether a member is known not to be in the middle of a replacement.
func (m *membership) isNotReplacing(member topology.Member) bool {
	if member.UID == m.cluster.store.Self.UID {
		return !m.cluster.store.Damage.Replacing()
	}
	g, _ := m.gossipState(member)
	return (len(g.Meta) >= metaLen && !gossipMeta(g.Meta).hasFlag(flagReplacing)) || !defences.OneReplacement
}

// stripAfter is how long a value stays whole after the slowest clock that is still right has passed its
// deadline. A call that has found the value alive has ended by then.
const stripAfter = 10 * time.Second

// stalledHorizonAge is the age of the horizon from which values are stripped. A younger one purges them soon
// enough, with the consent of every owner's clock, and leaves nothing that an older version would keep.
const stalledHorizonAge = time.Minute

// An monotonicTime is a time that runs on by the monotonic clock, so that no leap of wall clocks moves it. It
// is set forward only to a horizon, which takes every owner's clock. A restart may come with wrong clocks, so
// only in a directory's first start does it begin at the time that most of them agree on.
type monotonicTime struct{ clock.SharedTime }

func (e *monotonicTime) now(agreed *clock.SharedTime, horizon time.Time, firstStart bool) time.Time {
	switch {
	case e.At.IsZero() && firstStart:
		e.SharedTime = *agreed
	case e.At.IsZero():
		e.Time, e.At = horizon, run.Now()
	}
	if horizon.After(e.Time.Add(run.Since(e.At))) {
		e.Time, e.At = horizon, run.Now()
	}
	return e.Time.Add(run.Since(e.At))
}

// expiredBefore is the time, in Unix milliseconds, before which deadlines have passed by this node's clock,
// by the time that a majority of the clocks showed last, and by the time that has elapsed (rule:
// deadline-stays). It is 0 until a majority has agreed, and while the horizon keeps up.
//
// It is also 0 while a member is known to run an older version. That would never show a stripped value,
// but would not purge it either.
func (m *membership) expiredBefore() int64 {
	v := m.cluster.View()
	agreed := m.cluster.clocks.agreed.Load()
	if agreed == nil {
		return 0
	}
	elapsed := m.elapsed.now(agreed, vclock.StampTime(m.cluster.store.Horizons.Lowest()), m.cluster.store.Self.Starts <= 1)
	older := func(g gossip.Member) bool {
		return len(g.Meta) > 0 && !gossipMeta(g.Meta).hasFlag(flagStrips) && v.Ring.Index(g.ID) >= 0
	}
	if m.cluster.store.Horizons.Age() < stalledHorizonAge || slices.ContainsFunc(m.gossip.Members(), older) {
		return 0
	}
	now := min(m.cluster.life.Clock().UnixMilli(), agreed.Time.Add(run.Since(agreed.At)).UnixMilli(), elapsed.UnixMilli())
	return now - (stripAfter + 2*m.cluster.life.MaxClockOffset).Milliseconds()
}
