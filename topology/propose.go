package topology

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// proposalTimeout is how long an agent tries to get a proposal agreed.
const proposalTimeout = 5 * time.Second

// Propose tries for some seconds to get next agreed, which a method of the newest epoch has
// made. Another epoch may be agreed instead; then the caller looks at that and decides anew.
//
// It fails with ErrOlderMembers if next is the first epoch of its format and a member may not
// read that, unless that one is Lost or named in despite.
func (a *Agent) Propose(now time.Time, next *Epoch, despite ...string) (Effects, error) {
	a.now = now
	if a.selfIndex < 0 || !next.follows(a.Current(), a.hash) {
		return a.takeEffects(), nil
	}
	if err := a.checkUpgraded(next, despite...); err != nil {
		return a.takeEffects(), err
	}
	a.proposal = next
	a.proposedAt = now
	a.tickAttempt()
	return a.takeEffects(), nil
}

// Force puts an epoch in force without agreement, and tells the members. See Epoch.Expel. It
// does nothing if next was not made of the newest epoch, and fails as Propose does.
func (a *Agent) Force(now time.Time, next *Epoch) (Effects, error) {
	a.now = now
	if a.selfIndex < 0 || next.Prev != a.hash {
		return a.takeEffects(), nil
	}
	err := a.checkUpgraded(next)
	if err == nil {
		a.announceEpoch(a.withFormerUIDs(next))
	}
	return a.takeEffects(), err
}

// Format is the highest format among the agent's epochs and its State. Before the owner stores
// any of a format above 1 it must see to it that older versions refuse the directory.
func (a *Agent) Format() int {
	if cur := a.Current(); cur != nil {
		return max(cur.Format(), formatOf(a.acceptor.value))
	}
	return formatOf(a.acceptor.value)
}

// maxReadableFormat is the highest format that this node reads.
func (a *Agent) maxReadableFormat() int {
	switch {
	case a.cfg.Upgraded == nil:
		return 1
	case a.cfg.ReadsBallots == nil:
		return 2
	case a.cfg.ReadsRoles == nil:
		return 3
	}
	return 4
}

// checkUpgraded fails if a member that e does not declare lost may not read its format.
func (a *Agent) checkUpgraded(e *Epoch, despite ...string) error {
	older := a.membersLackingFormat(e, e.Format(), despite...)
	why := ErrOlderMembers
	if older == nil {
		return nil
	} else if e.Roles {
		why = errNoRoles
	} else if e.Ballots {
		why = errNoBallots
	}
	return fmt.Errorf("%w: %s", why, strings.Join(older, ", "))
}

// membersLackingFormat are the members of e that keep a format from beginning.
func (a *Agent) membersLackingFormat(e *Epoch, format int, despite ...string) (older []string) {
	if a.Current().Format() >= format {
		return nil
	}
	reads := []func(Member) bool{2: a.cfg.Upgraded, 3: a.cfg.ReadsBallots, 4: a.cfg.ReadsRoles}[format]
	for i, m := range e.Members {
		counts := !e.Standing(i).Lost && !slices.Contains(despite, m.ID) && !m.Is(a.cfg.Self)
		if counts && (reads == nil || !reads(m)) {
			older = append(older, m.ID)
		}
	}
	return older
}

// withFormerUIDs copies into the first Movable epoch what only the chain before it knows.
func (a *Agent) withFormerUIDs(e *Epoch) *Epoch {
	if a.Current().Movable() {
		return e
	}
	next := *e
	next.Standings = slices.Clone(e.Standings)
	for i := range next.Standings {
		next.Standings[i].Former = trimFormerUIDs(Former(a.chain, e.Members[i]))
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
		} else if a.Current().memberIndex(m) >= 0 {
			next.Members[i].Addr = a.address(m)
		}
	}
	return &next
}
