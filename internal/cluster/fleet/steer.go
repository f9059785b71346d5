package fleet

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"example.com/kvstore/internal/wording"
	"example.com/kvstore/topology"
)

// urgentReplaceAfter takes the place of ReplaceAfter for an owner whose disk is known to be gone, or that
// holds up a handover or a new instance. It outlasts a broken connection, and leaves most of a grace period.
const urgentReplaceAfter = 3 * time.Second

// successorTimeout is how long most voters must miss a successor before a handover begins again with another one. A busy
// machine leaves single surveys unanswered, and the grace period may have no room for a second move.
const successorTimeout = time.Second

// A rolePlanner is the input of one Steer, and its result so far.
type rolePlanner struct {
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
	s := &rolePlanner{Epoch: e, members: members, canSpare: canSpare, policy: Announced(e, members), next: copyStandings(e)}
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
	if s.policy.Owners == 0 && s.anyMember(func(i int) bool { return !s.isOwner(i) && (!members[i].Answered || members[i].Stop != 0) }) {
		s.policy = e.Policy
	}
	s.recordStops()
	if s.policy.Owners > 0 {
		s.reinstateReturnedOwners()
		for _, centre := range membersByCentre(e) {
			s.chooseOwners(centre)
		}
		s.dropStandbys()
	} else if e.Policy.Owners > 0 {
		s.promoteAll()
	}
	if s.policy != e.Policy || !reflect.DeepEqual(s.next, copyStandings(e)) {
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

func copyStandings(e *topology.Epoch) []topology.Standing {
	all := make([]topology.Standing, len(e.Members))
	for i := range all {
		all[i] = e.Standing(i)
	}
	return all
}

// recordStops takes each member's word. A turn belongs to one process, and ends when the next one answers.
func (p *rolePlanner) recordStops() {
	for i, m := range p.members {
		st := &p.next[i]
		if m.Answered && m.Stop != st.Stop {
			st.Stop = m.Stop
			st.Turn = false
		}
		st.Turn = st.Turn && p.HoldsData(i)
	}
}

// reinstateReturnedOwners counts on an owner again that was given up and has returned, since its copy may be needed to replace
// another one. That cancels a move, so one that can end is left alone. An owner that an operator has
// removed still has a weight as its goal, and stays lost.
func (p *rolePlanner) reinstateReturnedOwners() {
	blocked := p.anyMember(func(i int) bool { return p.isOwner(i) && !p.next[i].Lost && p.missedByMajority(i, urgentReplaceAfter) })
	for i, m := range p.members {
		st := &p.next[i]
		givenUp := p.isOwner(i) && st.Lost && !st.Expelled && st.Goal.Weight == 0
		if givenUp && m.Ready && (p.Move == nil || blocked) {
			st.Leaving = false
			st.Lost = false
		}
	}
}

// membersByCentre gives the members of each data centre.
func membersByCentre(e *topology.Epoch) (all [][]int) {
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
func (p *rolePlanner) dropStandbys() {
	for i, m := range p.members {
		closedPermanently := m.Silent && p.stopsWithEphemeralDisk(i)
		if !p.HoldsData(i) && (closedPermanently || p.missedByMajority(i, p.policy.ReplaceAfter)) {
			p.next[i].Leaving = true
			p.next[i].Lost = true
		}
	}
}

// promoteAll ends a policy: each member gets the weight of its options.
func (p *rolePlanner) promoteAll() {
	for i, m := range p.members {
		if st := &p.next[i]; st.Goal.Weight == 0 && st.Stop == 0 {
			st.Goal.Weight = m.Weight
		}
	}
}

func (p *rolePlanner) isOwner(i int) bool { return p.Members[i].Weight > 0 }

// stopsWithEphemeralDisk reports whether member i, once it is silent, will not come back with its directory.
func (p *rolePlanner) stopsWithEphemeralDisk(i int) bool {
	return p.next[i].Stop != 0 && !p.policy.Persistent
}

// waitsToStop reports whether member i is an owner that is shutting down and may not close yet.
func (p *rolePlanner) waitsToStop(i int) bool {
	return p.isOwner(i) && p.members[i].Stop != 0 && !p.next[i].Turn
}

func (p *rolePlanner) anyMember(matches func(i int) bool) bool {
	for i := range p.Members {
		if matches(i) {
			return true
		}
	}
	return false
}

// missedByMajority reports whether most voters have each missed member i for so long (rule: majority-replaces).
func (p *rolePlanner) missedByMajority(i int, d time.Duration) bool {
	votes := 0
	for j, m := range p.members {
		if p.next[j].Votes() && m.Missed[p.Members[i].UID] > d {
			votes++
		}
	}
	return p.members[i].Silent && votes > p.Voters()/2
}

// checkReplaceable tells why the owner i, which is silent, must not be given up. It is nil if it may be.
func (p *rolePlanner) checkReplaceable(i int) error {
	var unavailable []string
	for j, m := range p.members {
		if !m.Ready {
			unavailable = append(unavailable, p.Members[j].ID)
		}
	}
	owner := p.Members[i]
	// A newcomer counts once it is ready, or a standby of another zone would get the place just before it.
	answersInZone := func(j int) bool {
		return p.members[j].Ready && p.Members[j].Zone == owner.Zone && p.Members[j].DataCenter == owner.DataCenter
	}
	holdsBack := func(j int) bool { return p.members[j].HeldBack && p.Members[j].DataCenter == owner.DataCenter }
	switch {
	case !p.canSpare(unavailable):
		return fmt.Errorf("%s is not replaced while other owners of its keys are away or lack data; start them", owner.ID)
	case (p.stopsWithEphemeralDisk(i) || p.anyMember(p.waitsToStop) || p.anyMember(holdsBack)) && p.missedByMajority(i, urgentReplaceAfter):
		return nil
	case !p.anyMember(answersInZone):
		return wording.Errorf("%s is not replaced while nobody in its %s answers; start an instance there, or if that is gone for good, use {DB.Remove|'kvctl remove'}", owner.ID, describeLocation(owner))
	case !p.missedByMajority(i, p.policy.ReplaceAfter):
		return fmt.Errorf("%s does not answer; a standby takes its place once most owners have missed it for %v", owner.ID, p.policy.ReplaceAfter)
	}
	return nil
}

// describeLocation names the zone of a member, or its data centre if it has only that.
func describeLocation(m topology.Member) string {
	if m.Zone == "" && m.DataCenter != "" {
		return fmt.Sprintf("data centre %q", m.DataCenter)
	}
	return fmt.Sprintf("zone %q", m.Zone)
}
