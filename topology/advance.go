package topology

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore/ring"
)

// A Report is what is known of one member in one epoch.
type Report struct {
	// Dead: the failure detector has given it up. Overdue: long ago.
	Dead, Overdue bool
	// Answered says that the member itself has told the rest, and in this very epoch.
	// Hearsay may be older than the move.
	Answered bool
	// Unfit says why it cannot take data, or is "".
	Unfit string
	// Lacking is the number of moving partitions that it does not have completely and durably.
	Lacking int
	// Keeps: it has counted hints. Serving: calls that it coordinates may still be running.
	Keeps, Serving bool
}

// Fit reports whether the member has said that it can take data.
func (r Report) Fit() bool { return r.Answered && r.Unfit == "" }

// Advance returns the epoch that brings the members one step nearer to their goals, given a
// report of each. If there is none now, waiting says why, unless e is Settled. stamp is for
// the Move, if one begins. Any member may propose the result.
func (e *Epoch) Advance(reports []Report, stamp uint64) (next *Epoch, waiting string) {
	if e.Settled() {
		return nil, ""
	}
	s := &stepPlanner{Epoch: e, reports: reports}
	next, err := s.tryChangeWithoutMove()
	switch {
	case next != nil || err != nil:
	case e.Move == nil:
		next, err = s.tryBeginMove(stamp)
	case s.mustCancelMove():
		next, err = e.withoutMove()
	default:
		next, err = s.tryCommitMove()
	}
	if err != nil {
		return nil, err.Error()
	} else if next != nil {
		return next, ""
	}
	return nil, strings.Join(s.waitReasons[:min(len(s.waitReasons), maxWaitReasons)], "; ")
}

// Replan returns the epoch after e without its move, so that the next one serves the goals as they are now. It
// returns nil unless these differ from the move's, and that next move could begin at once.
func (e *Epoch) Replan(reports []Report) *Epoch {
	s := &stepPlanner{Epoch: e, reports: reports}
	if e.Move == nil || s.moveRescuesData() {
		return nil
	}
	cancelled, err := e.withoutMove()
	if err != nil {
		return nil
	}
	begun, _ := (&stepPlanner{Epoch: cancelled, reports: reports}).tryBeginMove(e.Move.Stamp)
	if begun == nil || slices.Equal(begun.Move.To.Nodes(), e.Move.To.Nodes()) {
		return nil
	}
	return cancelled
}

// withoutMove returns the epoch after e in which the data stays with its old owners.
func (e *Epoch) withoutMove() (*Epoch, error) {
	d := e.newBuilder()
	d.endMove(e.Ring)
	return d.finish()
}

// maxWaitReasons bounds the reasons that are told.
const maxWaitReasons = 8

const tooFewStay = "too few of the members that stay answer: start the others, or remove them"

// A stepPlanner is the input of one Advance, and the reasons to wait that were found so far.
type stepPlanner struct {
	*Epoch
	reports     []Report
	waitReasons []string
}

func (s *stepPlanner) addWaitReason(format string, a ...any) {
	if why := fmt.Sprintf(format, a...); !slices.Contains(s.waitReasons, why) {
		s.waitReasons = append(s.waitReasons, why)
	}
}

// checkAvailable reports whether member i answers and, if it is to take data, can. If not it notes why.
func (s *stepPlanner) checkAvailable(i int, takesData bool) bool {
	switch id, r := s.Members[i].ID, s.reports[i]; {
	case !r.Answered && r.Unfit != "":
		s.addWaitReason("%s: %s", id, r.Unfit)
	case !r.Answered:
		s.addWaitReason("%s does not answer: start it, or remove it if it is gone for good", id)
	case takesData && r.Unfit != "":
		s.addWaitReason("%s cannot take data: %s", id, r.Unfit)
	default:
		return true
	}
	return false
}

// tryChangeWithoutMove makes the changes that move nothing: departing members go, and proxies end their join.
func (s *stepPlanner) tryChangeWithoutMove() (*Epoch, error) {
	for _, h := range s.Holds {
		if s.Ring.Index(h.ID) < 0 {
			s.addWaitReason("%s has not asked to join yet: start it", h.ID)
		} else {
			s.checkAvailable(s.Ring.Index(h.ID), true)
		}
	}
	var entries []memberEntry
	changed := false
	voters := 0
	answering := 0
	holdsHints := false
	for i, m := range s.Members {
		st := s.Standings[i]
		r := s.reports[i]
		if s.Departing(i) && s.canDismiss(i) {
			changed = true
			continue
		}
		if st.Joining && !st.Leaving && st.Goal == m.Node && s.Target().Nodes()[i] == m.Node && !s.OnHold(m.ID) && s.checkAvailable(i, true) {
			st.Joining = false
			st.Standby = s.Roles
			changed = true
		}
		entries = append(entries, memberEntry{m, st})
		holdsHints = holdsHints || r.Keeps
		if st.Votes() {
			voters++
			if r.Answered {
				answering++
			}
		}
	}
	switch {
	case !changed:
	case answering <= voters/2:
		s.addWaitReason(tooFewStay)
	case len(entries) == 1 && holdsHints: // a node that is alone takes no care of hints
		s.addWaitReason("%s has hints to deliver", entries[0].ID)
	default:
		d := s.newBuilder()
		d.keepOnly(entries)
		return d.finish()
	}
	return nil, nil
}

// canDismiss reports whether nothing goes with a departing member. A joiner keeps no counted hints.
func (s *stepPlanner) canDismiss(i int) bool {
	switch st, r := s.Standings[i], s.reports[i]; {
	case st.Lost, st.Joining && r.Dead:
		return true
	case !s.checkAvailable(i, false):
	case r.Keeps:
		s.addWaitReason("%s has hints to deliver", s.Members[i].ID)
	case r.Serving:
		s.addWaitReason("%s finishes its calls", s.Members[i].ID)
	default:
		return true
	}
	return false
}

// goalNodes are the members that stay as they are to be; of the joiners only those that are ready.
func (e *Epoch) goalNodes(ready func(i int) bool) (nodes []ring.Node) {
	for i, m := range e.Members {
		if s := e.Standing(i); !s.Leaving && (!s.Joining || (!e.OnHold(m.ID) && ready(i))) {
			nodes = append(nodes, s.Goal)
		}
	}
	return nodes
}

// meetsGoals reports whether the placement r is one for these goals.
func (e *Epoch) meetsGoals(r *ring.Ring, goals []ring.Node) bool {
	for _, n := range r.Nodes() {
		i, named := slices.BinarySearchFunc(goals, n.ID, func(g ring.Node, id string) int { return cmp.Compare(g.ID, id) })
		if (named && goals[i] != n) || (!named && n.Weight > 0) {
			return false
		}
	}
	return r.N() == e.GoalN
}

// beginMove returns the epoch after e in which data begins to move towards the goals.
func (e *Epoch) beginMove(goals []ring.Node, stamp uint64) (*Epoch, ring.Report, error) {
	d := e.newBuilder()
	to, report, err := ring.Resize(e.Ring, goals, d.GoalN)
	if err != nil {
		return nil, report, err
	}
	d.Move = &Move{To: to, Since: d.Number, Stamp: stamp}
	d.fenced = to.Select(func(p int) bool { return to.Changed(p) == d.Number })
	next, err := d.finish()
	return next, report, err
}

// tryBeginMove begins a move if all members are there that it needs to end.
func (s *stepPlanner) tryBeginMove(stamp uint64) (*Epoch, error) {
	absent := false
	goals := s.goalNodes(func(i int) bool {
		absent = absent || !s.reports[i].Fit()
		return s.checkAvailable(i, true)
	})
	if s.meetsGoals(s.Ring, goals) {
		return nil, nil
	}
	if s.lacksSuccessor(goals) {
		s.addWaitReason("no standby can take the place of an owner that goes: start another instance")
		return nil, nil
	}
	next, _, err := s.beginMove(goals, stamp)
	if absent && (err != nil || s.hasTooFewReplicas(next.Move.To)) {
		return nil, nil // rather than go on with fewer replicas than are planned
	} else if err != nil {
		return nil, err
	}
	holders := next.membersInMove(next.Holders)
	pullers := next.membersInMove(next.Pullers)
	ready := true
	for i := range s.Members {
		ready = (!holders.has(i) || s.Standings[i].Lost || s.checkAvailable(i, pullers.has(i))) && ready
	}
	if !ready {
		return nil, nil
	}
	return next, nil
}

// hasTooFewReplicas reports whether r has fewer replicas than there are now, and than are planned.
func (e *Epoch) hasTooFewReplicas(r *ring.Ring) bool {
	if len(r.Owners(0)) >= len(e.Ring.Owners(0)) {
		return false
	}
	planned, _, err := e.Plan()
	return err != nil || len(r.Owners(0)) < len(planned.Owners(0))
}

// membersInMove are the members that have a role in any moving partition.
func (e *Epoch) membersInMove(role func(p int) []int32) (members bitSet) {
	for p := range e.Ring.Select(e.Moving).All() {
		for _, i := range role(p) {
			members = members.with(int(i))
		}
	}
	return members
}

// mustCancelMove reports whether the move had better be planned anew: it makes keys unavailable,
// would leave them to lost members, gives data to a member that leaves or is no successor any more, takes it from an
// owner that is to keep it after all, or waits for a dead joiner too long or at others' cost.
func (s *stepPlanner) mustCancelMove() bool {
	if s.moveRescuesData() {
		return false
	}
	gainers := s.membersInMove(s.addedOwners)
	othersWait := !s.meetsGoals(s.Move.To, s.goalNodes(func(i int) bool { return gainers.has(i) || s.reports[i].Fit() })) ||
		slices.ContainsFunc(s.Standings, func(st Standing) bool { return st.Stop != 0 && !st.Joining })
	for i, st := range s.Standings {
		if s.Policy.Owners > 0 && s.Members[i].Weight > 0 && s.Move.To.Nodes()[i].Weight == 0 && st.Goal.Weight > 0 && !st.Leaving && st.Stop == 0 {
			return true
		}
		revoked := s.Policy.Owners > 0 && s.Members[i].Weight == 0 && st.Goal.Weight == 0
		if r := s.reports[i]; gainers.has(i) && (st.Leaving || revoked || (st.Joining && (r.Overdue || (othersWait && (r.Dead || r.Unfit != ""))))) {
			return true
		}
	}
	pullers := s.membersInMove(s.Pullers)
	quorum := func(owners []int32) bool {
		return countMembers(owners, func(i int32) bool {
			return !s.isLost(i) && !s.reports[i].Dead && (s.reports[i].Unfit == "" || !pullers.has(int(i)))
		}) > len(owners)/2
	}
	mostLost := func(owners []int32) bool { return countMembers(owners, s.isLost) > len(owners)/2 }
	return s.Ring.Select(func(p int) bool {
		before := s.Ring.Owners(p)
		after := s.Move.To.Owners(p)
		return (quorum(before) && !quorum(after)) || (mostLost(after) && !mostLost(before))
	}).Len() > 0
}

// moveRescuesData reports whether all that is left of some partitions is at their new owners, and that
// of none is at old owners only.
func (s *stepPlanner) moveRescuesData() bool {
	orphans := func(r *ring.Ring) ring.Set {
		return r.Select(func(p int) bool { return countMembers(r.Owners(p), s.isLost) == len(r.Owners(p)) })
	}
	before := orphans(s.Ring)
	after := orphans(s.Move.To)
	return before.Len() > after.Len() && after.Without(before).Len() == 0
}

// tryCommitMove ends the move if all new owners have said that they have their data.
func (s *stepPlanner) tryCommitMove() (*Epoch, error) {
	holders := s.membersInMove(s.Holders)
	owners := s.membersInMove(s.Move.To.Owners)
	done := true
	for i, r := range s.reports {
		switch {
		case !holders.has(i) || s.Standings[i].Lost:
		case !s.checkAvailable(i, owners.has(i) && r.Lacking > 0):
			done = done && !owners.has(i)
		case r.Lacking > 0 && owners.has(i):
			done = false
		}
	}
	if !done {
		return nil, nil
	}
	d := s.newBuilder()
	d.endMove(s.Move.To)
	voters := 0
	answering := 0
	for i, n := range s.Move.To.Nodes() {
		st := &d.entries[i]
		st.Joining = st.Joining && n.Weight == 0
		st.Standby = s.Roles && n.Weight == 0 && (st.Standby || !st.Joining)
		if st.Votes() {
			voters++
		}
		if st.Votes() && s.reports[i].Answered {
			answering++
		}
	}
	if s.Roles && answering <= voters/2 { // the former owners' votes end here
		s.addWaitReason(tooFewStay)
		return nil, nil
	}
	return d.finish()
}
