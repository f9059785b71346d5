package topology

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// proposalTimeout is how long an agent tries to get a proposal agreed.
const proposalTimeout = 5 * time.Second

// Propose tries for a few seconds to get the cluster to agree on next, which must be the direct successor of the
// current epoch. If a competing epoch wins, the caller should inspect that epoch and decide again.
//
// If next uses a newer encoding, all members must be known to support it, or Propose returns ErrOlderMembers. The
// check skips members that are permanently gone or listed in ignoredIDs.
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

// Force installs next without running Paxos and sends it to the members. It lets a cluster recover after losing its
// majority (see [Epoch.Expel]). It does nothing if next was not derived from the newest epoch, and returns the same
// errors as Propose.
func (a *Agent) Force(now time.Time, next *Epoch) (Effects, error) {
	a.now = now
	if a.selfIndex < 0 || next.Prev != a.hash {
		return a.takeEffects(), nil
	}
	err := a.checkMembersSupportFormat(next)
	if err == nil {
		a.announceEpoch(a.withMemberUIDHistory(next))
	}
	return a.takeEffects(), err
}

// Format returns the highest encoding version among the epochs that the agent has learned or accepted. Older
// releases cannot decode versions above 1. Before persisting such an epoch, the caller must make those releases
// refuse to open the data directory.
func (a *Agent) Format() (maxEncodingVersion int) {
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

// checkMembersSupportFormat returns an error if some member may be unable to decode e. It skips members that are
// permanently gone or listed in ignoredIDs.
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
func (a *Agent) membersLackingFormat(e *Epoch, format int, ignoredIDs ...string) (outdatedIDs []string) {
	if a.Current().Format() >= format {
		return nil
	}
	reads := []func(Member) bool{2: a.cfg.Upgraded, 3: a.cfg.ReadsBallots, 4: a.cfg.ReadsRoles}[format]
	for i, m := range e.Members {
		counts := !e.Standing(i).Lost && !slices.Contains(ignoredIDs, m.ID) && !m.Is(a.cfg.Self)
		if counts && (reads == nil || !reads(m)) {
			outdatedIDs = append(outdatedIDs, m.ID)
		}
	}
	return outdatedIDs
}

// withMemberUIDHistory returns e with a record of the UIDs that each member had before its data directory was replaced.
// It collects them from the earlier epochs, which are discarded once e is adopted.
func (a *Agent) withMemberUIDHistory(e *Epoch) *Epoch {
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
