package fleet

import (
	"cmp"
	"fmt"
	"slices"
)

// A claim says how good a choice a member is as an owner. The best comes first.
type claim int

const (
	staying   claim = iota // an owner or successor with nothing against it
	available              // a standby that can take data
	demoted                // an owner that was to give its data up, and could keep it
	going                  // an owner that is shutting down
	gone                   // an owner that may be given up
	none
)

// chooseOwners sets the goals of the members of one data centre. It fills the places with the best claims, so an
// owner loses its place only to a successor, if there are more than the policy asks for, or if it goes and N others
// remain (rule: successor).
func (s *steering) chooseOwners(centre []int) {
	owners := 0
	wanted := 0
	share := int64(0)
	for _, i := range centre {
		if s.owns(i) {
			owners = owners + 1
			share = max(share, s.members[i].UsedBytes)
		}
		// A number that somebody has raised by a change of weights lasts until the policy names another.
		if s.next[i].Goal.Weight > 0 && !s.next[i].Leaving && s.policy.Owners == s.Policy.Owners {
			wanted++
		}
	}
	replicas := cmp.Or(s.GoalN, s.Ring.N())
	least := max(s.policy.Owners, replicas)
	claims := map[int]claim{}
	kept := least // if all are going, a move among them saves nothing
	for _, i := range centre {
		claims[i] = s.claimOf(i, share)
		if claims[i] < going {
			kept = replicas
		}
	}
	chosen := s.best(centre, claims, [none + 1]int{
		staying: max(wanted, least), available: max(wanted, least), demoted: least, going: min(owners, kept), gone: min(owners, kept)})
	if owners == 0 && len(chosen) < least { // one stray instance must not become a data centre's only replica
		chosen = nil
	}
	if s.policy.Persistent && s.isCalm(centre) {
		chosen = towardsLowOrdinals(s.Epoch, chosen, slices.DeleteFunc(slices.Clone(centre), func(i int) bool {
			youngStandby := !s.owns(i) && s.members[i].Uptime < steadyAfter
			return claims[i] > demoted || s.next[i].Leaving || youngStandby
		}))
	}
	for _, i := range centre {
		switch st := &s.next[i]; {
		case slices.Contains(chosen, i):
			st.Goal.Weight = cmp.Or(st.Goal.Weight, s.Members[i].Weight, s.members[i].Weight)
			if claims[i] >= going {
				s.waiting = fmt.Errorf("no standby can take the place of %s; start another instance, with room for %d MB", s.Members[i].ID, 2*share/1e6+1)
			}
		case claims[i] == gone:
			st.Goal.Weight = 0
			st.Leaving = true
			st.Lost = true
		case !st.Leaving:
			st.Goal.Weight = 0
		}
	}
}

// best picks members one by one. Each is taken if fewer have been than there are places for its claim.
func (s *steering) best(centre []int, claims map[int]claim, places [none + 1]int) (chosen []int) {
	inZone := map[string]int{}
	rest := slices.DeleteFunc(slices.Clone(centre), func(i int) bool { return s.next[i].Leaving })
	for len(rest) > 0 {
		i := slices.MinFunc(rest, func(a, b int) int {
			x := s.next[a].Goal
			y := s.next[b].Goal
			return cmp.Or(cmp.Compare(claims[a], claims[b]), cmp.Compare(y.Weight, x.Weight), inZone[x.Zone]-inZone[y.Zone], s.outlives(a, b))
		})
		if len(chosen) >= places[claims[i]] {
			break
		}
		chosen, rest = append(chosen, i), slices.DeleteFunc(rest, func(j int) bool { return j == i })
		inZone[s.next[i].Goal.Zone]++
	}
	return chosen
}

// outlives is negative if member a is likely to run longer than b. A deploy ends the oldest instances
// first, and a StatefulSet scales down from its highest ordinal.
func (s *steering) outlives(a, b int) int {
	if s.policy.Persistent {
		return compareOrdinals(s.Epoch, a, b)
	}
	return cmp.Compare(s.members[a].Uptime, s.members[b].Uptime)
}

// claimOf judges member i, where an owner's data takes share bytes.
func (s *steering) claimOf(i int, share int64) claim {
	m := s.members[i]
	st := s.next[i]
	switch {
	case st.Lost:
		return none
	case s.owns(i):
		return s.claimOfOwner(i)
	case st.Stop != 0, m.Dead, m.Unfit != "":
		return none
	case !m.Answered: // a successor keeps what it has copied, unless a handover cannot wait for it
		if st.Goal.Weight > 0 && !(s.missed(i, stallFor) && s.anyMember(s.waitsToStop)) {
			return staying
		}
		return none
	case m.Weight == 0, !s.HoldsData(i) && m.FreeBytes >= 0 && m.FreeBytes < 2*share:
		return none
	case st.Goal.Weight > 0:
		return staying
	}
	return available
}

func (s *steering) claimOfOwner(i int) claim {
	m := s.members[i]
	if m.Silent {
		why := s.whyKept(i)
		if why == nil {
			return gone
		}
		s.waiting = why
	}
	// A persistent owner hands over only if the turn will not come in time.
	blocksTurn := func(j int) bool {
		missingOwner := s.owns(j) && s.missed(j, hurriedAfter)
		return j != i && (s.waitsToStop(j) || missingOwner)
	}
	switch {
	case s.tookDiskAlong(i), s.waitsToStop(i) && s.anyMember(blocksTurn), m.Answered && m.Weight == 0:
		return going
	case s.next[i].Goal.Weight == 0:
		return demoted
	}
	return staying
}
