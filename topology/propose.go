package topology

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// proposalTimeout is how long an agent tries to get a proposal agreed.
const proposalTimeout = 5 * time.Second

// Propose tries for a few seconds to get the cluster to agree on the epoch next, which must come from a method of
// the current Epoch. A competing epoch may win instead, in which case the caller should inspect it and decide
// again.
//
// Propose returns ErrOlderMembers if the epoch upgrades the format and a member may be unable to read it, unless
// that member is Lost or listed in ignoredIDs.
func (a *Agent) Propose(now time.Time, next *Epoch, ignoredIDs ...string) (Effects, error) {
	a.now = now
	if a.selfIndex < 0 || !next.isDirectSuccessorOf(a.Current(), a.hash) {
		return a.takeEffects(), nil
	}
	if err := a.checkMembersSupportFormat(next, ignoredIDs...); err != nil {
		return a.takeEffects(), err
	}
	a.proposal = next
	a.proposedAt = now
	a.tickPaxosAttempt()
	return a.takeEffects(), nil
}

// Force installs an epoch without agreement and sends it to the members. See Epoch.Expel. It does nothing if next
// was not derived from the newest epoch, and returns the same errors as Propose.
func (a *Agent) Force(now time.Time, next *Epoch) (Effects, error) {
	a.now = now
	if a.selfIndex < 0 || next.Prev != a.hash {
		return a.takeEffects(), nil
	}
	err := a.checkMembersSupportFormat(next)
	if err == nil {
		a.announceEpoch(a.withFormerUIDs(next))
	}
	return a.takeEffects(), err
}

// Format returns the highest encoding version among the agent's stored epochs, including a proposal that it has
// accepted. Before storing a version above 1, the caller must ensure that older releases refuse to open the data
// directory.
func (a *Agent) Format() int {
	if cur := a.Current(); cur != nil {
		return max(cur.Format(), encodedEpochFormat(a.acceptor.value))
	}
	return encodedEpochFormat(a.acceptor.value)
}

// maxReadableFormat returns the highest epoch format that this node reads.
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

// checkMembersSupportFormat returns an error if a member may be unable to read e's format. Lost members are ignored.
func (a *Agent) checkMembersSupportFormat(e *Epoch, ignoredIDs ...string) error {
	older := a.membersLackingFormat(e, e.Format(), ignoredIDs...)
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

// membersLackingFormat returns the IDs of the members of e that block an upgrade to the given format.
func (a *Agent) membersLackingFormat(e *Epoch, format int, ignoredIDs ...string) (older []string) {
	if a.Current().Format() >= format {
		return nil
	}
	reads := []func(Member) bool{2: a.cfg.Upgraded, 3: a.cfg.ReadsBallots, 4: a.cfg.ReadsRoles}[format]
	for i, m := range e.Members {
		counts := !e.Standing(i).Lost && !slices.Contains(ignoredIDs, m.ID) && !m.Is(a.cfg.Self)
		if counts && (reads == nil || !reads(m)) {
			older = append(older, m.ID)
		}
	}
	return older
}

// A member gets a new UID when its data directory is replaced. withFormerUIDs returns e with each member's former
// UIDs, taken from the earlier epochs. They would otherwise be lost when the cluster starts to keep only its newest
// epoch (see [Epoch.Movable]).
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

// withCurrentAddresses returns a copy of e with the members' current addresses. Joining nodes have no other way to
// find the members.
func (a *Agent) withCurrentAddresses(e *Epoch) *Epoch {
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
