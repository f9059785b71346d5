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

func (m *members) openAgent(self topology.Member, chain []*topology.Epoch, state []byte) (err error) {
	config := topology.Config{
		Self: self, Name: m.cluster.cfg.Cluster, State: state, Chain: chain, Seed: m.cluster.seed(),
		Seeds: m.answering, Outside: m.outside, TakenFor: 2 * m.cluster.cfg.deadAfter(),
		Fence: m.cluster.store.JoinFence.Raise, Unfence: func() { m.unfence = true }, Awaited: m.cluster.store.JoinFence.Awaited,
		Address: m.address, Gone: m.gone, Whole: m.whole,
		Terms: m.terms(), Survey: m.survey,
	}
	if m.cluster.Reads(2) {
		config.Upgraded = m.announces(flagFormat2)
	}
	if m.cluster.Reads(3) {
		config.ReadsBallots = m.announces(flagFormat3)
	}
	if m.cluster.Reads(4) {
		config.ReadsRoles = m.announces(flagFormat4)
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
func (m *members) agentTime(now time.Time) time.Time {
	return m.agentClock.At(now, &m.cluster.store.Keys.SyncTime)
}

// apply carries out what the agent asks for, in order. What the disk does not take stays
// pending, and so does all that follows it.
func (m *members) apply(effects ...topology.Effects) error {
	for m.pending = append(m.pending, effects...); len(m.pending) > 0; m.pending = m.pending[1:] {
		if err := m.carryOut(m.pending[0]); cannotWrite(err) {
			return nil
		} else if err != nil {
			return fmt.Errorf("kvstore: saving the cluster's state: %w", err)
		}
	}
	m.pending = nil
	return nil
}

// cannotWrite reports whether err is a state of the disk in which the node stays a
// member: others can read from it. Overloaded is also a lack of descriptors.
func cannotWrite(err error) bool {
	return errs.Is(err, errs.NoSpace, errs.Overloaded, errs.ReadOnly, errs.Uncertain)
}

// carryOut makes the agent's state durable, publishes what it learned, and only then sends
// its messages (rule: epoch-durable).
func (m *members) carryOut(e topology.Effects) (err error) {
	if len(e.Learned) > 0 || e.State != nil {
		if err := m.cluster.store.RaiseFormat(m.agent.Format()); err != nil {
			return err
		}
	}
	if len(e.Learned) > 0 {
		err = m.learn(e.Learned, e.State)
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
		m.fail(wording.Errorf("%w: %w, and the node of that one runs; end it, or choose another {Options.NodeID|--node-id} and an empty directory; if that directory is lost, {Status|'kvctl status'} at a member says what to do", errs.JoinRefused, e.Refused))
	} else if e.Refused != nil {
		m.fail(fmt.Errorf("%w: %w", errs.JoinRefused, e.Refused))
	}
	return nil
}

// learn puts new epochs in force.
func (m *members) learn(epochs []*topology.Epoch, state []byte) error {
	old := m.cluster.View()
	joined := old == nil
	chain := m.agent.Chain(0)
	if err := m.cluster.store.Enter(chain, state, m.enter); err != nil {
		return err
	}
	m.learned = run.Now()
	if !joined {
		m.forgetDismissed(old)
	} else if m.cluster.mux != nil {
		m.seeds.home.Store(nil)
		m.seeds.fresh.Store(true)
		m.inquiries.reset()
		m.hangUpOnStrangers()
	}
	m.checkMembership()
	if err := m.cluster.cfg.CheckOptions(m.cluster.View()); joined && err != nil {
		m.cluster.life.Logger.Error("kvstore: this node has joined, but its options do not fit the cluster", "err", err)
		m.unfit.Store(&err)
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
func (m *members) saveIdentity(chain []*topology.Epoch) {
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
func (m *members) checkMembership() {
	v := m.cluster.View()
	switch uid := m.cluster.store.Self.UID; {
	case v.Self >= 0 && !v.Departing(int(v.Self)):
		return
	case v.Self >= 0:
		if !v.Standing(int(v.Self)).Lost {
			m.departed.Store(new(run.Now()))
		}
	case m.cluster.cfg.Rejoin && m.cluster.mux != nil && m.comesBack():
		m.fail(fmt.Errorf("%w: this node is no member any more; %w", errs.JoinRefused, ErrReopen))
	case v.Successor(uid) != uid:
		m.fail(wording.Errorf("%w: %w; it has taken this one's place while this node was away, and has its data: this directory is not needed any more; if that node is gone too, start this one with {Options.Rejoin|--rejoin}", errs.JoinRefused, topology.ErrNameTaken))
	default:
		m.fail(errDismissed)
	}
	m.cluster.ready.Store(false)
}

// comesBack reports whether a node with Rejoin that finds itself dismissed is to join again. One that
// was told to leave while this process ran stays out, unless a policy chooses the members.
func (m *members) comesBack() bool {
	return m.cluster.cfg.Policy.Owners > 0 || m.wasLeaving || (m.settledAt.IsZero() && !m.cluster.Trusted())
}

// askSeedForEpoch has a member that hears from too few voters ask one of its seeds for a newer epoch. All
// the members that it knows may have been replaced while it was away.
func (m *members) askSeedForEpoch() {
	v := m.cluster.View()
	seeds := m.seeds.addrs()
	if v.Policy.Owners == 0 || len(seeds) == 0 || m.cluster.clocks.known() >= replica.Majority(v.Voters()) {
		return
	}
	m.seedTurn++
	m.askForEpoch(seeds[m.seedTurn%len(seeds)])
}

// askForEpoch asks the node at addr for the epochs after the newest one of this member.
func (m *members) askForEpoch(addr string) {
	v := m.cluster.View()
	self := v.Members[v.Self]
	self.Addr = m.cluster.mux.Addr()
	m.send(addr, replica.OpTopology, topology.Inquiry(self, v.Number))
}

// forgetDismissed drops what is kept about the members of an earlier view that are none any more.
func (m *members) forgetDismissed(old *View) {
	for _, n := range old.Nodes {
		if m.cluster.View().Node(n.UID) == nil && !n.Local() {
			m.lastUse[n.Addr] = run.Now() // so that closeIdle ends the dialing
			m.cluster.clocks.dismiss(&n)
		}
	}
}

var errDismissed = wording.Errorf("%w: this node has left the cluster or was removed; to join again as an empty node, start it with {Options.Rejoin|--rejoin}, which sets its old data aside, or with an empty directory", errs.JoinRefused)

// ErrReopen is kvstore.ErrReopen.
var ErrReopen = wording.Errorf("{close it and open it again|it starts again}, and it joins as an empty node")

// proposeWait is how long Propose waits. The agent tries for longer than that.
const proposeWait = 2 * time.Second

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
	deadline := run.Now().Add(proposeWait)
	c.members.queue(inbound{call: func(now time.Time) topology.Effects {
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

// announces gives a function that reports whether a member's last word in gossip had the flag.
func (m *members) announces(flag byte) func(topology.Member) bool {
	return func(member topology.Member) bool {
		g, _ := m.gossipOf(member)
		return meta(g.Meta).has(flag)
	}
}

// address is where gossip last heard of a member, or "".
func (m *members) address(member topology.Member) string {
	g, _ := m.gossipOf(member)
	return g.Addr
}

// gone reports whether a member is dead, or was never heard of for as long as that takes.
func (m *members) gone(member topology.Member) (gone, sure bool) {
	if g, ok := m.gossipOf(member); ok {
		return g.State == gossip.Dead, g.State != gossip.Suspect
	}
	gone = run.Since(m.learned) > m.cluster.cfg.deadAfter()
	return gone, gone
}

// whole reports whether a member is known not to be in the middle of a replacement.
func (m *members) whole(member topology.Member) bool {
	if member.UID == m.cluster.store.Self.UID {
		return !m.cluster.store.Damage.Replacing()
	}
	g, _ := m.gossipOf(member)
	return (len(g.Meta) >= metaLen && !meta(g.Meta).has(flagReplacing)) || !defences.OneReplacement
}

// stripAfter is how long a value stays whole after the slowest clock that is still right has passed its
// deadline. A call that has found the value alive has ended by then.
const stripAfter = 10 * time.Second

// stalledHorizon is the age of the horizon from which values are stripped. A younger one purges them soon
// enough, with the consent of every owner's clock, and leaves nothing that an older version would keep.
const stalledHorizon = time.Minute

// An elapsed is a time that runs on by the monotonic clock, so that no leap of wall clocks moves it. It
// is set forward only to a horizon, which takes every owner's clock. A restart may come with wrong clocks, so
// only in a directory's first start does it begin at the time that most of them agree on.
type elapsed struct{ clock.SharedTime }

func (e *elapsed) now(agreed *clock.SharedTime, horizon time.Time, firstStart bool) time.Time {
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
func (m *members) expiredBefore() int64 {
	v := m.cluster.View()
	agreed := m.cluster.clocks.agreed.Load()
	if agreed == nil {
		return 0
	}
	elapsed := m.elapsed.now(agreed, vclock.StampTime(m.cluster.store.Horizons.Lowest()), m.cluster.store.Self.Starts <= 1)
	older := func(g gossip.Member) bool {
		return len(g.Meta) > 0 && !meta(g.Meta).has(flagStrips) && v.Ring.Index(g.ID) >= 0
	}
	if m.cluster.store.Horizons.Age() < stalledHorizon || slices.ContainsFunc(m.gossip.Members(), older) {
		return 0
	}
	now := min(m.cluster.life.Clock().UnixMilli(), agreed.Time.Add(run.Since(agreed.At)).UnixMilli(), elapsed.UnixMilli())
	return now - (stripAfter + 2*m.cluster.life.MaxClockOffset).Milliseconds()
}
