package topology

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"example.com/kvstore/ring"
)

// A Policy configures the automatic choice of which members own data. The choice itself is made outside this
// package, and applied with WithStandings.
//
// Under a policy, nodes join as standbys, without data. Only a forced removal (Epoch.Expel) may leave a data centre
// short of replicas.
type Policy struct {
	// Owners is the minimum number of members with data in each data centre. Zero disables the policy.
	Owners int
	// Persistent is set if the owners keep their data directories across restarts.
	Persistent bool
	// ReplaceAfter is how long a member must be dead before it is replaced.
	ReplaceAfter time.Duration
}

// WithStandings returns a successor epoch with the given policy and a new lifecycle state for each member. It
// removes the members that are marked as permanently gone (Lost), unless they still hold data or vote.
//
// Clearing a member's Lost mark cancels any rebalancing in progress. While the member was marked, the new owners
// copied partitions without waiting for it, so they could lack writes that it holds.
func (e *Epoch) WithStandings(policy Policy, memberStates []Standing) (*Epoch, error) {
	if len(memberStates) != len(e.Members) {
		return nil, errors.New("topology: there must be one standing for each member")
	}
	var entries []memberEntry
	d := e.newBuilder()
	for i, s := range memberStates {
		if e.Standing(i).Lost && !s.Lost {
			d.endMove(e.Ring)
		}
		if !s.Lost || s.Votes() || e.HoldsData(i) {
			entries = append(entries, memberEntry{e.Members[i], s})
		}
	}
	d.Policy = policy
	d.retainMembers(entries)
	next, err := d.finish()
	if err == nil && next.Unsure().Len() > e.Unsure().Len() {
		return nil, ErrMajorityLost
	}
	return next, err
}

// HoldsData reports whether the member with the given index owns data now, or will after the current partition
// move.
func (e *Epoch) HoldsData(member int) bool {
	return e.Members[member].Weight > 0 || e.Target().Nodes()[member].Weight > 0
}

// joinsAsStandby reports whether m would join as a standby, which has no data and no vote. Standbys must be added
// with Epoch.Admit, even to an empty cluster.
func (e *Epoch) joinsAsStandby(m Member) bool {
	return m.Weight == 0 || e.Policy.Owners > 0
}

// wouldLeaveTooFewOwners reports whether rebalancing onto the given nodes would shrink a data centre to fewer
// owners than replicas (rule: successor). It returns false if Policy.Owners is 0, or if a member is being removed
// by force.
func (e *Epoch) wouldLeaveTooFewOwners(targetNodes []ring.Node) bool {
	if e.Policy.Owners == 0 || slices.ContainsFunc(e.Standings, func(s Standing) bool { return s.Expelled }) {
		return false
	}
	before := countOwnersByDataCenter(e.Ring.Nodes())
	for centre, after := range countOwnersByDataCenter(targetNodes) {
		if after < min(before[centre], e.GoalN) {
			return true
		}
	}
	return false
}

func countOwnersByDataCenter(nodes []ring.Node) map[string]int {
	owners := map[string]int{}
	for _, n := range nodes {
		if n.Weight > 0 {
			owners[n.DataCenter]++
		}
	}
	return owners
}

// pickInitialOwners selects the nodes that own data in a new cluster. If p.Owners is set, it picks that many per
// data centre, spread over the zones and preferring low IDs. The remaining nodes join later as standbys.
func (p Policy) pickInitialOwners(candidates []Member) (owners []Member) {
	rest := slices.DeleteFunc(slices.Clone(candidates), func(m Member) bool { return m.Weight == 0 })
	inCentre := map[string]int{}
	inZone := map[[2]string]int{}
	zone := func(m Member) [2]string { return [2]string{m.DataCenter, m.Zone} }
	for len(rest) > 0 {
		best := slices.MinFunc(rest, func(a, b Member) int {
			return cmp.Or(inZone[zone(a)]-inZone[zone(b)], len(a.ID)-len(b.ID), cmp.Compare(a.ID, b.ID))
		})
		rest = slices.DeleteFunc(rest, best.Is)
		if p.Owners == 0 || inCentre[best.DataCenter] < p.Owners {
			owners = append(owners, best)
		}
		inCentre[best.DataCenter]++
		inZone[zone(best)]++
	}
	slices.SortFunc(owners, func(a, b Member) int { return cmp.Compare(a.ID, b.ID) })
	return owners
}
