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
	s := &situation{Epoch: e, reports: reports}
	next, err := s.reseat()
	switch {
	case next != nil || err != nil:
	case e.Move == nil:
		next, err = s.tryBegin(stamp)
	case s.mustCancel():
		next, err = e.withoutMove()
	default:
		next, err = s.tryCommit()
	}
	if err != nil {
		return nil, err.Error()
	} else if next != nil {
		return next, ""
	}
	return nil, strings.Join(s.waits[:min(len(s.waits), maxWaits)], "; ")
}

// Replan returns the epoch after e without its move, so that the next one serves the goals as they are now. It
// returns nil unless these differ from the move's, and that next move could begin at once.
func (e *Epoch) Replan(reports []Report) *Epoch {
	s := &situation{Epoch: e, reports: reports}
	if e.Move == nil || s.rescues() {
		return nil
	}
	cancelled, err := e.withoutMove()
	if err != nil {
		return nil
	}
	begun, _ := (&situation{Epoch: cancelled, reports: reports}).tryBegin(e.Move.Stamp)
	if begun == nil || slices.Equal(begun.Move.To.Nodes(), e.Move.To.Nodes()) {
		return nil
	}
	return cancelled
}

// withoutMove returns the epoch after e in which the data stays with its old owners.
func (e *Epoch) withoutMove() (*Epoch, error) {
	d := e.draft()
	d.endMove(e.Ring)
	return d.finish()
}

// maxWaits bounds the reasons that are told.
const maxWaits = 8

const tooFewStay = "too few of the members that stay answer: start the others, or remove them"

// A situation is the input of one Advance, and the reasons to wait that were found so far.
type situation struct {
	*Epoch
	reports []Report
	waits   []string
}

func (s *situation) wait(format string, a ...any) {
	if why := fmt.Sprintf(format, a...); !slices.Contains(s.waits, why) {
		s.waits = append(s.waits, why)
	}
}

// able reports whether member i answers and, if it is to take data, can. If not it notes why.
func (s *situation) able(i int, takes bool) bool {
	switch id, r := s.Members[i].ID, s.reports[i]; {
	case !r.Answered && r.Unfit != "":
		s.wait("%s: %s", id, r.Unfit)
	case !r.Answered:
		s.wait("%s does not answer: start it, or remove it if it is gone for good", id)
	case takes && r.Unfit != "":
		s.wait("%s cannot take data: %s", id, r.Unfit)
	default:
		return true
	}
	return false
}

// reseat makes the changes that move nothing: departing members go, and proxies end their join.
func (s *situation) reseat() (*Epoch, error) {
	for _, h := range s.Holds {
		if s.Ring.Index(h.ID) < 0 {
			s.wait("%s has not asked to join yet: start it", h.ID)
		} else {
			s.able(s.Ring.Index(h.ID), true)
		}
	}
	var seats []seat
	changed := false
	voters := 0
	answering := 0
	keeps := false
	for i, m := range s.Members {
		st := s.Standings[i]
		r := s.reports[i]
		if s.Departing(i) && s.mayGo(i) {
			changed = true
			continue
		}
		if st.Joining && !st.Leaving && st.Goal == m.Node && s.Target().Nodes()[i] == m.Node && !s.OnHold(m.ID) && s.able(i, true) {
			st.Joining = false
			st.Standby = s.Roles
			changed = true
		}
		seats = append(seats, seat{m, st})
		keeps = keeps || r.Keeps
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
		s.wait(tooFewStay)
	case len(seats) == 1 && keeps: // a node that is alone takes no care of hints
		s.wait("%s has hints to deliver", seats[0].ID)
	default:
		d := s.draft()
		d.keep(seats)
		return d.finish()
	}
	return nil, nil
}

// mayGo reports whether nothing goes with a departing member. A joiner keeps no counted hints.
func (s *situation) mayGo(i int) bool {
	switch st, r := s.Standings[i], s.reports[i]; {
	case st.Lost, st.Joining && r.Dead:
		return true
	case !s.able(i, false):
	case r.Keeps:
		s.wait("%s has hints to deliver", s.Members[i].ID)
	case r.Serving:
		s.wait("%s finishes its calls", s.Members[i].ID)
	default:
		return true
	}
	return false
}

// goals are the members that stay as they are to be; of the joiners only those that are ready.
func (e *Epoch) goals(ready func(i int) bool) (nodes []ring.Node) {
	for i, m := range e.Members {
		if s := e.Standing(i); !s.Leaving && (!s.Joining || (!e.OnHold(m.ID) && ready(i))) {
			nodes = append(nodes, s.Goal)
		}
	}
	return nodes
}

// reaches reports whether the placement r is one for these goals.
func (e *Epoch) reaches(r *ring.Ring, goals []ring.Node) bool {
	for _, n := range r.Nodes() {
		i, named := slices.BinarySearchFunc(goals, n.ID, func(g ring.Node, id string) int { return cmp.Compare(g.ID, id) })
		if (named && goals[i] != n) || (!named && n.Weight > 0) {
			return false
		}
	}
	return r.N() == e.GoalN
}

// begin returns the epoch after e in which data begins to move towards the goals.
func (e *Epoch) begin(goals []ring.Node, stamp uint64) (*Epoch, ring.Report, error) {
	d := e.draft()
	to, report, err := ring.Resize(e.Ring, goals, d.GoalN)
	if err != nil {
		return nil, report, err
	}
	d.Move = &Move{To: to, Since: d.Number, Stamp: stamp}
	d.fenced = to.Select(func(p int) bool { return to.Changed(p) == d.Number })
	next, err := d.finish()
	return next, report, err
}

// tryBegin begins a move if all members are there that it needs to end.
func (s *situation) tryBegin(stamp uint64) (*Epoch, error) {
	absent := false
	goals := s.goals(func(i int) bool {
		absent = absent || !s.reports[i].Fit()
		return s.able(i, true)
	})
	if s.reaches(s.Ring, goals) {
		return nil, nil
	}
	if s.lacksSuccessor(goals) {
		s.wait("no standby can take the place of an owner that goes: start another instance")
		return nil, nil
	}
	next, _, err := s.begin(goals, stamp)
	if absent && (err != nil || s.fallsShort(next.Move.To)) {
		return nil, nil // rather than go on with fewer replicas than are planned
	} else if err != nil {
		return nil, err
	}
	holders := next.involved(next.Holders)
	pullers := next.involved(next.Pullers)
	ready := true
	for i := range s.Members {
		ready = (!holders.has(i) || s.Standings[i].Lost || s.able(i, pullers.has(i))) && ready
	}
	if !ready {
		return nil, nil
	}
	return next, nil
}

// fallsShort reports whether r has fewer replicas than there are now, and than are planned.
func (e *Epoch) fallsShort(r *ring.Ring) bool {
	if len(r.Owners(0)) >= len(e.Ring.Owners(0)) {
		return false
	}
	planned, _, err := e.Plan()
	return err != nil || len(r.Owners(0)) < len(planned.Owners(0))
}

// involved are the members that have a role in any moving partition.
func (e *Epoch) involved(role func(p int) []int32) (members set) {
	for p := range e.Ring.Select(e.Moving).All() {
		for _, i := range role(p) {
			members = members.with(int(i))
		}
	}
	return members
}

// mustCancel reports whether the move had better be planned anew: it makes keys unavailable,
// would leave them to lost members, gives data to a member that leaves or is no successor any more, takes it from an
// owner that is to keep it after all, or waits for a dead joiner too long or at others' cost.
func (s *situation) mustCancel() bool {
	if s.rescues() {
		return false
	}
	gainers := s.involved(s.gainers)
	othersWait := !s.reaches(s.Move.To, s.goals(func(i int) bool { return gainers.has(i) || s.reports[i].Fit() })) ||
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
	pullers := s.involved(s.Pullers)
	quorum := func(owners []int32) bool {
		return count(owners, func(i int32) bool {
			return !s.lost(i) && !s.reports[i].Dead && (s.reports[i].Unfit == "" || !pullers.has(int(i)))
		}) > len(owners)/2
	}
	mostLost := func(owners []int32) bool { return count(owners, s.lost) > len(owners)/2 }
	return s.Ring.Select(func(p int) bool {
		before := s.Ring.Owners(p)
		after := s.Move.To.Owners(p)
		return (quorum(before) && !quorum(after)) || (mostLost(after) && !mostLost(before))
	}).Len() > 0
}

// rescues reports whether all that is left of some partitions is at their new owners, and that
// of none is at old owners only.
func (s *situation) rescues() bool {
	orphans := func(r *ring.Ring) ring.Set {
		return r.Select(func(p int) bool { return count(r.Owners(p), s.lost) == len(r.Owners(p)) })
	}
	before := orphans(s.Ring)
	after := orphans(s.Move.To)
	return before.Len() > after.Len() && after.Without(before).Len() == 0
}

// tryCommit ends the move if all new owners have said that they have their data.
func (s *situation) tryCommit() (*Epoch, error) {
	holders := s.involved(s.Holders)
	owners := s.involved(s.Move.To.Owners)
	done := true
	for i, r := range s.reports {
		switch {
		case !holders.has(i) || s.Standings[i].Lost:
		case !s.able(i, owners.has(i) && r.Lacking > 0):
			done = done && !owners.has(i)
		case r.Lacking > 0 && owners.has(i):
			done = false
		}
	}
	if !done {
		return nil, nil
	}
	d := s.draft()
	d.endMove(s.Move.To)
	voters := 0
	answering := 0
	for i, n := range s.Move.To.Nodes() {
		st := &d.seats[i]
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
		s.wait(tooFewStay)
		return nil, nil
	}
	return d.finish()
}
