package fleet

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"example.com/kvstore/internal/wording"
	"example.com/kvstore/topology"
)

// hurriedAfter takes the place of ReplaceAfter for an owner whose disk is known to be gone, or that
// holds up a handover or a new instance. It outlasts a broken connection, and leaves most of a grace period.
const hurriedAfter = 3 * time.Second

// stallFor is how long most voters must miss a successor before a handover begins again with another one. A busy
// machine leaves single surveys unanswered, and the grace period may have no room for a second move.
const stallFor = time.Second

// A steering is the input of one Steer, and its result so far.
type steering struct {
	*topology.Epoch
	members  []Member
	canSpare func(ids []string) bool

	policy  topology.Policy
	next    []topology.Standing
	waiting error
}

// Steer gives the epoch that records which members are stopping and gives them the roles that the policy
// asks for, or nil if e has all that. waiting tells why an owner that is away keeps its place. canSpare
// reports whether every write that a quorum acknowledged is on members other than the named ones.
func Steer(e *topology.Epoch, members []Member, canSpare func(ids []string) bool) (next *topology.Epoch, waiting, err error) {
	s := &steering{Epoch: e, members: members, canSpare: canSpare, policy: Announced(e, members), next: standings(e)}
	if !e.Roles {
		if s.policy.Owners > 0 {
			next, err = e.WithRoles()
		}
		if next != nil && !HasMajority(next, func(i int) bool { return members[i].Answered }) {
			next = nil
		}
		return next, nil, err
	}
	// The end of a policy promotes only the standbys that are there, so it waits for the others.
	if s.policy.Owners == 0 && s.anyMember(func(i int) bool { return !s.owns(i) && (!members[i].Answered || members[i].Stop != 0) }) {
		s.policy = e.Policy
	}
	s.recordStops()
	if s.policy.Owners > 0 {
		s.reinstate()
		for _, centre := range centres(e) {
			s.chooseOwners(centre)
		}
		s.dropStandbys()
	} else if e.Policy.Owners > 0 {
		s.promoteAll()
	}
	if s.policy != e.Policy || !reflect.DeepEqual(s.next, standings(e)) {
		next, err = e.WithStandings(s.policy, s.next)
	}
	return next, s.waiting, err
}

// HasMajority reports whether most voters of e are up.
func HasMajority(e *topology.Epoch, up func(i int) bool) bool {
	reached := 0
	for i := range e.Members {
		if up(i) && e.Standing(i).Votes() {
			reached++
		}
	}
	return reached > e.Voters()/2
}

func standings(e *topology.Epoch) []topology.Standing {
	all := make([]topology.Standing, len(e.Members))
	for i := range all {
		all[i] = e.Standing(i)
	}
	return all
}

// recordStops takes each member's word. A turn belongs to one process, and ends when the next one answers.
func (s *steering) recordStops() {
	for i, m := range s.members {
		st := &s.next[i]
		if m.Answered && m.Stop != st.Stop {
			st.Stop = m.Stop
			st.Turn = false
		}
		st.Turn = st.Turn && s.HoldsData(i)
	}
}

// reinstate counts on an owner again that was given up and has returned, since its copy may be needed to replace
// another one. That cancels a move, so one that can end is left alone. An owner that an operator has
// removed still has a weight as its goal, and stays lost.
func (s *steering) reinstate() {
	blocked := s.anyMember(func(i int) bool { return s.owns(i) && !s.next[i].Lost && s.missed(i, hurriedAfter) })
	for i, m := range s.members {
		st := &s.next[i]
		givenUp := s.owns(i) && st.Lost && !st.Expelled && st.Goal.Weight == 0
		if givenUp && m.Ready && (s.Move == nil || blocked) {
			st.Leaving = false
			st.Lost = false
		}
	}
}

// centres gives the members of each data centre.
func centres(e *topology.Epoch) (all [][]int) {
	for i, m := range e.Members {
		c := slices.IndexFunc(all, func(c []int) bool { return e.Members[c[0]].DataCenter == m.DataCenter })
		if c < 0 {
			c = len(all)
			all = append(all, nil)
		}
		all[c] = append(all[c], i)
	}
	return all
}

// dropStandbys dismisses those that have closed for good, or have long been away.
func (s *steering) dropStandbys() {
	for i, m := range s.members {
		closedForGood := m.Silent && s.tookDiskAlong(i)
		if !s.HoldsData(i) && (closedForGood || s.missed(i, s.policy.ReplaceAfter)) {
			s.next[i].Leaving = true
			s.next[i].Lost = true
		}
	}
}

// promoteAll ends a policy: each member gets the weight of its options.
func (s *steering) promoteAll() {
	for i, m := range s.members {
		if st := &s.next[i]; st.Goal.Weight == 0 && st.Stop == 0 {
			st.Goal.Weight = m.Weight
		}
	}
}

func (s *steering) owns(i int) bool { return s.Members[i].Weight > 0 }

// tookDiskAlong reports whether member i, once it is silent, will not come back with its directory.
func (s *steering) tookDiskAlong(i int) bool { return s.next[i].Stop != 0 && !s.policy.Persistent }

// waitsToStop reports whether member i is an owner that is shutting down and may not close yet.
func (s *steering) waitsToStop(i int) bool {
	return s.owns(i) && s.members[i].Stop != 0 && !s.next[i].Turn
}

func (s *steering) anyMember(is func(i int) bool) bool {
	for i := range s.Members {
		if is(i) {
			return true
		}
	}
	return false
}

// missed reports whether most voters have each missed member i for so long (rule: majority-replaces).
func (s *steering) missed(i int, d time.Duration) bool {
	votes := 0
	for j, m := range s.members {
		if s.next[j].Votes() && m.Missed[s.Members[i].UID] > d {
			votes++
		}
	}
	return s.members[i].Silent && votes > s.Voters()/2
}

// whyKept tells why the owner i, which is silent, must not be given up. It is nil if it may be.
func (s *steering) whyKept(i int) error {
	var unavailable []string
	for j, m := range s.members {
		if !m.Ready {
			unavailable = append(unavailable, s.Members[j].ID)
		}
	}
	owner := s.Members[i]
	// A newcomer counts once it is ready, or a standby of another zone would get the place just before it.
	answersInZone := func(j int) bool {
		return s.members[j].Ready && s.Members[j].Zone == owner.Zone && s.Members[j].DataCenter == owner.DataCenter
	}
	holdsBack := func(j int) bool { return s.members[j].HeldBack && s.Members[j].DataCenter == owner.DataCenter }
	switch {
	case !s.canSpare(unavailable):
		return fmt.Errorf("%s is not replaced while other owners of its keys are away or lack data; start them", owner.ID)
	case (s.tookDiskAlong(i) || s.anyMember(s.waitsToStop) || s.anyMember(holdsBack)) && s.missed(i, hurriedAfter):
		return nil
	case !s.anyMember(answersInZone):
		return wording.Errorf("%s is not replaced while nobody in its %s answers; start an instance there, or if that is gone for good, use {DB.Remove|'kvctl remove'}", owner.ID, placeOf(owner))
	case !s.missed(i, s.policy.ReplaceAfter):
		return fmt.Errorf("%s does not answer; a standby takes its place once most owners have missed it for %v", owner.ID, s.policy.ReplaceAfter)
	}
	return nil
}

// placeOf names the zone of a member, or its data centre if it has only that.
func placeOf(m topology.Member) string {
	if m.Zone == "" && m.DataCenter != "" {
		return fmt.Sprintf("data centre %q", m.DataCenter)
	}
	return fmt.Sprintf("zone %q", m.Zone)
}
