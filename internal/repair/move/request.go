package move

import (
	"cmp"
	"maps"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// A Request is a kvstore.Change, which documents the fields.
type Request struct {
	Add     []ring.Node
	Remove  []string
	Weights map[string]float64
	Zones   map[string]string
	N       int

	KeepReplicas bool
}

// Plan gives an epoch that moves to the placement after the request and all changes that are under
// way, and how data moves to get there. It fails if the request makes no sense.
func (r *Request) Plan(e *topology.Epoch) (*topology.Epoch, ring.Report, error) {
	if err := r.check(e); err != nil {
		return nil, ring.Report{}, err
	}
	var joiners []topology.Member
	for _, n := range r.Add {
		if e.Ring.Index(n.ID) < 0 {
			joiners = append(joiners, topology.Member{Node: n, UID: 1})
		}
	}
	e, err := refusal(e.Admit(joiners...))
	if err == nil {
		e, err = refusal(e.WithChange(r.goals(e)))
	}
	if err != nil {
		return nil, ring.Report{}, err
	}
	next, report, err := e.PlanMove()
	if err == nil && r.KeepReplicas && shortfall(e.Ring, next.Target()) != "" {
		err = errShortfall(shortfall(e.Ring, next.Target()))
	}
	return next, report, err
}

func errOnlyMember() error {
	return errs.Invalidf("the only member cannot leave, since nobody would have the data; {Close|stop} it, or let another node join first")
}

func (r *Request) check(e *topology.Epoch) error {
	if len(r.Add) > topology.MaxJoiners {
		return errs.Invalidf("{Change.Add|--add} names %d nodes; add at most %d at a time", len(r.Add), topology.MaxJoiners)
	}
	for n, id := range r.Remove {
		if e.Ring.Index(id) < 0 || slices.Contains(r.Remove[:n], id) {
			return errs.Invalidf("%q is to be removed, but is no member or is named twice; {Status|'kvctl status'} lists the members", id)
		}
	}
	switch all := len(r.Add) == 0 && len(r.Remove) == len(e.Members); {
	case all && len(r.Remove) == 1:
		return errOnlyMember()
	case all:
		return errs.Invalidf("the members cannot all be removed, since nobody would have the data; keep one, or add a node in the same change")
	}
	for _, id := range r.altered() {
		if e.Ring.Index(id) < 0 || slices.Contains(r.Remove, id) {
			return errs.Invalidf("{Change.Weights or Zones|--weight or --zone} names %q, which is no member that stays", id)
		}
	}
	added := r.added()
	for n, id := range added {
		i := e.Ring.Index(id)
		isMember := i >= 0 && !e.Standing(i).Joining
		if isMember || slices.Contains(added[:n], id) {
			return errs.Invalidf("{Change.Add|--add} names %q, which is a member already or is named twice; {call Change|begin the change} before the node starts, or leave it out", id)
		}
	}
	return nil
}

func (r *Request) added() (ids []string) {
	for _, n := range r.Add {
		ids = append(ids, n.ID)
	}
	return ids
}

// altered are the members that get another weight or zone.
func (r *Request) altered() []string {
	return distinct(slices.AppendSeq(slices.Collect(maps.Keys(r.Weights)), maps.Keys(r.Zones)))
}

func distinct(ids []string) []string { return slices.Compact(slices.Sorted(slices.Values(ids))) }

// goals is the request in terms of an epoch that has all the nodes to be added.
func (r *Request) goals(e *topology.Epoch) topology.Change {
	c, added := topology.Change{Leave: r.Remove, N: r.N}, r.added()
	for _, id := range distinct(append(r.altered(), added...)) {
		goal := ring.Node{ID: id}
		if i := e.Ring.Index(id); i >= 0 {
			goal = e.Standing(i).Goal
		}
		if i := slices.Index(added, id); i >= 0 {
			n := r.Add[i]
			goal.Zone, goal.DataCenter, goal.Weight = cmp.Or(n.Zone, goal.Zone), cmp.Or(n.DataCenter, goal.DataCenter), cmp.Or(n.Weight, goal.Weight)
		}
		if weight, ok := r.Weights[id]; ok {
			goal.Weight = cmp.Or(weight, 0) // not −0
		}
		if zone, ok := r.Zones[id]; ok {
			goal.Zone = zone
		}
		c.Goals = append(c.Goals, goal)
	}
	return c
}
