package topology

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// proposalFor is how long an agent tries to get a proposal agreed.
const proposalFor = 5 * time.Second

// Propose tries for some seconds to get next agreed, which a method of the newest epoch has
// made. Another epoch may be agreed instead; then the caller looks at that and decides anew.
//
// It fails with ErrOlderMembers if next is the first epoch of format 2 and a member may not
// read that, unless that one is Lost or named in despite.
func (a *Agent) Propose(now time.Time, next *Epoch, despite ...string) (Effects, error) {
	a.now = now
	if a.me < 0 || !next.follows(a.Current(), a.hash) {
		return a.effects(), nil
	}
	if err := a.checkUpgraded(next, despite...); err != nil {
		return a.effects(), err
	}
	a.proposal, a.proposed = next, now
	a.tickAttempt()
	return a.effects(), nil
}

// Force puts an epoch in force without agreement, and tells the members. See Epoch.Expel. It
// does nothing if next was not made of the newest epoch, and fails as Propose does.
func (a *Agent) Force(now time.Time, next *Epoch) (Effects, error) {
	a.now = now
	if a.me < 0 || next.Prev != a.hash {
		return a.effects(), nil
	}
	err := a.checkUpgraded(next)
	if err == nil {
		a.announce(a.withFormer(next))
	}
	return a.effects(), err
}

// Format is the highest format among the agent's epochs and its State. Before the owner stores
// any of format 2 it must see to it that older versions refuse the directory.
func (a *Agent) Format() int {
	if cur := a.Current(); cur != nil && cur.Format() > 1 || isFormat2(a.acceptor.value) {
		return 2
	}
	return 1
}

// checkUpgraded fails if a member that e does not declare lost may not read format 2.
func (a *Agent) checkUpgraded(e *Epoch, despite ...string) error {
	if older := a.older(e, despite...); older != nil {
		return fmt.Errorf("%w: %s", ErrOlderMembers, strings.Join(older, ", "))
	}
	return nil
}

func (a *Agent) older(e *Epoch, despite ...string) (older []string) {
	for i, m := range e.Members {
		counts := !e.Standing(i).Lost && !slices.Contains(despite, m.ID) && !m.Is(a.cfg.Self)
		if a.Current().Format() == 1 && counts && (a.cfg.Upgraded == nil || !a.cfg.Upgraded(m)) {
			older = append(older, m.ID)
		}
	}
	return older
}

// withFormer copies into the first epoch of format 2 what only the chain before it knows.
func (a *Agent) withFormer(e *Epoch) *Epoch {
	if a.Current().Format() > 1 {
		return e
	}
	next := *e
	next.Standings = slices.Clone(e.Standings)
	for i := range next.Standings {
		next.Standings[i].Former = lastFormer(Former(a.chain, e.Members[i]))
	}
	return &next
}

// withAddresses notes where the members are now: joiners have no other way to find them.
func (a *Agent) withAddresses(e *Epoch) *Epoch {
	next := *e
	next.Members = slices.Clone(e.Members)
	for i, m := range e.Members {
		if m.Is(a.cfg.Self) {
			next.Members[i].Addr = a.cfg.Self.Addr
		} else if a.Current().index(m) >= 0 {
			next.Members[i].Addr = a.address(m)
		}
	}
	return &next
}
