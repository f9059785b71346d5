package fleet

import (
	"cmp"
	"fmt"
	"slices"
)

// An ownerRank rates how suitable a member is as an owner. Lower is better.
type ownerRank int

const (
	rankStaying   ownerRank = iota // a healthy owner, or a standby already chosen to become one
	rankAvailable                  // a standby that can take data
	rankDemoted                    // an owner that is set to become a standby, but can stay an owner if needed
	rankStopping                   // an owner that is shutting down
	rankGone                       // an unreachable owner that may be declared lost
	rankIneligible
)

// chooseOwners decides which members of one data centre should own data, and sets their target weights. It picks
// the best-ranked members, so an owner loses its role only in these cases (rule: successor):
//   - A standby takes over from it.
//   - There are more owners than the policy asks for.
//   - It is stopping or gone, and enough owners remain for all replicas.
func (p *rolePlanner) chooseOwners(centreMembers []int) {
	owners := 0
	wanted := 0
	ownerBytes := int64(0)
	for _, i := range centreMembers {
		if p.isOwner(i) {
			owners++
			ownerBytes = max(ownerBytes, p.members[i].UsedBytes)
		}
		// Count the members that are meant to own data. If an operator has added owners beyond Policy.Owners, this
		// count remains the target until that setting changes.
		if p.next[i].Goal.Weight > 0 && !p.next[i].Leaving && p.policy.Owners == p.Policy.Owners {
			wanted++
		}
	}
	replicas := cmp.Or(p.GoalN, p.Ring.N())
	minOwners := max(p.policy.Owners, replicas)
	ranks := map[int]ownerRank{}
	// Decide how many owners must remain, even if some of them are stopping or unreachable. Normally that is the
	// replication factor. If no member is healthy, keep the full configured number, because moving data between
	// unhealthy members gains nothing.
	kept := minOwners
	for _, i := range centreMembers {
		ranks[i] = p.rankMember(i, ownerBytes)
		if ranks[i] < rankStopping {
			kept = replicas
		}
	}
	chosen := p.pickBestRanked(centreMembers, ranks, [rankIneligible + 1]int{
		rankStaying:   max(wanted, minOwners),
		rankAvailable: max(wanted, minOwners),
		rankDemoted:   minOwners,
		rankStopping:  min(owners, kept),
		rankGone:      min(owners, kept),
	})
	if owners == 0 && len(chosen) < minOwners {
		// The data centre has no owners yet, and too few candidates. Choose none, so that a stray instance does not
		// become the centre's only replica.
		chosen = nil
	}
	if p.policy.Persistent && p.ownersAreStable(centreMembers) {
		chosen = replaceOwnersWithLowerOrdinals(p.Epoch, chosen, slices.DeleteFunc(slices.Clone(centreMembers), func(i int) bool {
			youngStandby := !p.isOwner(i) && p.members[i].Uptime < minStandbyUptime
			return ranks[i] > rankDemoted || p.next[i].Leaving || youngStandby
		}))
	}
	for _, i := range centreMembers {
		switch st := &p.next[i]; {
		case slices.Contains(chosen, i):
			st.Goal.Weight = cmp.Or(st.Goal.Weight, p.Members[i].Weight, p.members[i].Weight)
			if ranks[i] >= rankStopping {
				p.waiting = fmt.Errorf("no standby can take the place of %s; start another instance, with disk space for %d MB",
					p.Members[i].ID, 2*ownerBytes/1e6+1)
			}
		case ranks[i] == rankGone:
			st.Goal.Weight = 0
			st.Leaving = true
			st.Lost = true
		case !st.Leaving:
			st.Goal.Weight = 0
		}
	}
}

// pickBestRanked picks owners from the candidates, best rank first. A candidate of rank r is picked only if fewer
// than slots[r] owners have been chosen in total.
func (p *rolePlanner) pickBestRanked(candidates []int, ranks map[int]ownerRank, slots [rankIneligible + 1]int) (chosen []int) {
	inZone := map[string]int{}
	rest := slices.DeleteFunc(slices.Clone(candidates), func(i int) bool { return p.next[i].Leaving })
	for len(rest) > 0 {
		i := slices.MinFunc(rest, func(a, b int) int {
			x := p.next[a].Goal
			y := p.next[b].Goal
			return cmp.Or(
				cmp.Compare(ranks[a], ranks[b]),
				cmp.Compare(y.Weight, x.Weight),
				inZone[x.Zone]-inZone[y.Zone],
				p.compareExpectedLifetime(a, b),
			)
		})
		if len(chosen) >= slots[ranks[i]] {
			break
		}
		chosen = append(chosen, i)
		rest = slices.DeleteFunc(rest, func(j int) bool { return j == i })
		inZone[p.next[i].Goal.Zone]++
	}
	return chosen
}

// compareExpectedLifetime returns a negative number if member a is likely to run longer than b. A deploy terminates
// the oldest instances first, and a StatefulSet scales down from its highest ordinal.
func (p *rolePlanner) compareExpectedLifetime(a, b int) int {
	if p.policy.Persistent {
		return comparePodOrdinals(p.Epoch, a, b)
	}
	return cmp.Compare(p.members[a].Uptime, p.members[b].Uptime)
}

// rankMember rates the member as a potential owner. ownerBytes is the data size of the largest owner in its data
// centre, and determines how much free disk space a standby needs.
func (p *rolePlanner) rankMember(member int, ownerBytes int64) ownerRank {
	m := p.members[member]
	st := p.next[member]
	switch {
	case st.Lost:
		return rankIneligible
	case p.isOwner(member):
		return p.rankOwner(member)
	case st.Stop != 0, m.Dead, m.Unfit != "":
		return rankIneligible
	case !m.Answered:
		// The standby has not answered. If it is already copying data to become an owner, keep it, so that the copy
		// is not wasted. Give up on it only if a majority cannot reach it and an owner is waiting to shut down.
		if st.Goal.Weight > 0 && !(p.isUnreachableByMajority(member, successorTimeout) && p.anyMember(p.isWaitingToStop)) {
			return rankStaying
		}
		return rankIneligible
	case m.Weight == 0, !p.HoldsData(member) && m.FreeBytes >= 0 && m.FreeBytes < 2*ownerBytes:
		return rankIneligible
	case st.Goal.Weight > 0:
		return rankStaying
	}
	return rankAvailable
}

func (p *rolePlanner) rankOwner(member int) ownerRank {
	m := p.members[member]
	if m.Silent {
		why := p.checkReplaceable(member)
		if why == nil {
			return rankGone
		}
		p.waiting = why
	}
	// Owners with persistent volumes keep their data across a restart, but must restart one at a time. If the
	// member wants to stop while another owner is stopping or unreachable, it hands its data to a standby instead
	// of waiting.
	blocksTurn := func(j int) bool {
		missingOwner := p.isOwner(j) && p.isUnreachableByMajority(j, urgentReplaceAfter)
		return j != member && (p.isWaitingToStop(j) || missingOwner)
	}
	switch {
	case p.isStoppingWithEphemeralDisk(member), p.isWaitingToStop(member) && p.anyMember(blocksTurn), m.Answered && m.Weight == 0:
		return rankStopping
	case p.next[member].Goal.Weight == 0:
		return rankDemoted
	}
	return rankStaying
}
