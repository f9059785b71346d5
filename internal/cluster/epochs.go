package cluster

import (
	"errors"
	"fmt"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
)

func (m *members) openAgent(self topology.Member, chain []*topology.Epoch, state []byte) (err error) {
	config := topology.Config{
		Self: self, Name: m.cfg.Cluster, State: state, Chain: chain, Seed: m.seed(),
		Seeds: m.answering, Outside: m.outside, TakenFor: 2 * m.cfg.deadAfter(),
		Fence: m.store.Fence.Raise, Unfence: func() { m.unfence = true },
		Address: m.address, Gone: m.gone, Whole: m.whole,
		Terms: m.terms(), Survey: m.survey,
	}
	m.agent, err = topology.NewAgent(config)
	if m.store.Damage.KeysLost() && errors.Is(err, topology.ErrCorrupt) { // the state is of a lost epoch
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

// apply carries out what the agent asks for, in order. What the disk does not take stays
// pending, and so does all that follows it.
func (m *members) apply(effects ...topology.Effects) error {
	for m.pending = append(m.pending, effects...); len(m.pending) > 0; m.pending = m.pending[1:] {
		if err := m.carryOut(m.pending[0]); cannotWrite(err) {
			return nil
		} else if err != nil {
			return fmt.Errorf("kvstore: keep the cluster's state: %w", err)
		}
	}
	m.pending = nil
	return nil
}

// cannotWrite reports whether err is a state of the disk in which the node stays a
// member: others can read from it.
func cannotWrite(err error) bool { return errs.Is(err, errs.NoSpace, errs.ReadOnly, errs.Uncertain) }

// carryOut makes the agent's state durable, publishes what it learned, and only then sends
// its messages (rule: epoch-durable).
func (m *members) carryOut(e topology.Effects) (err error) {
	if len(e.Learned) > 0 {
		err = m.learn(e.Learned, e.State)
	} else {
		err = m.store.SaveEpochs(e.State, nil)
	}
	if err != nil {
		return err
	}
	if m.unfence { // not before the epoch that it was raised for is in force here
		m.unfence = false
		m.store.Fence.Lower()
	}
	for _, msg := range e.Send {
		m.send(msg.Addr, replica.OpTopology, msg.Body)
	}
	if errors.Is(e.Refused, topology.ErrNameTaken) {
		m.fail(fmt.Errorf("%w: %w, and the node of that one runs; end it, or choose another Options.NodeID", errs.JoinRefused, e.Refused))
	} else if e.Refused != nil {
		m.fail(fmt.Errorf("%w: %w", errs.JoinRefused, e.Refused))
	}
	return nil
}

// learn puts new epochs in force.
func (m *members) learn(epochs []*topology.Epoch, state []byte) error {
	joined, chain := m.View() == nil, m.agent.Chain(0)[:epochs[len(epochs)-1].Number]
	if err := m.store.Enter(chain, state, m.publish); err != nil {
		return err
	}
	m.learned = run.Now()
	m.checkReplaced()
	if err := m.cfg.CheckOptions(m.View()); joined && err != nil {
		m.life.Logger.Error("kvstore: this node has joined, but will not start again with its options", "err", err)
	}
	m.store.SaveIdentity(chain)
	for _, e := range epochs {
		m.life.Logger.Info("kvstore: new epoch", "epoch", e.Number, "members", len(e.Members))
		m.cfg.EpochLearned(e.Number, len(e.Members))
	}
	return nil
}

// checkReplaced takes this node out of service if another directory has its place.
func (m *members) checkReplaced() {
	if m.View().Self < 0 {
		m.fail(fmt.Errorf("%w: %w; it has taken this one's place while this node was away, and has its data: this directory is not needed any more", errs.JoinRefused, topology.ErrNameTaken))
		m.ready.Store(false)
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
	gone = run.Since(m.learned) > m.cfg.deadAfter()
	return gone, gone
}

// whole reports whether a member is known not to be in the middle of a replacement.
func (m *members) whole(member topology.Member) bool {
	if member.UID == m.store.Self.UID {
		return !m.store.Damage.Replacing()
	}
	g, _ := m.gossipOf(member)
	return len(g.Meta) >= metaLen && !meta(g.Meta).has(flagReplacing) || !defences.OneReplacement
}
