package fleet

import (
	"cmp"
	"slices"
	"time"

	"example.com/kvstore/topology"
)

// A StatefulSet scales down by terminating its highest ordinals together, without waiting for their data to move.
// Owners with persistent volumes therefore belong on the lowest ordinals, and ownership moves back there after a
// replacement.

// minStandbyUptime is how long a standby must have been running before it takes over from an owner with a higher
// ordinal. Pods that return together then share one move, and a crash-looping pod causes none.
const minStandbyUptime = 30 * time.Second

// compareOrdinals orders the members a and b by the numbers at the end of their names.
func compareOrdinals(e *topology.Epoch, a, b int) int {
	return cmp.Or(len(e.Members[a].ID)-len(e.Members[b].ID), a-b)
}

// higherOrdinalOwnerToReplace returns the owner that member i should replace, if any. It picks the highest ordinal above i that
// is in i's zone or in a zone with more owners.
func higherOrdinalOwnerToReplace(e *topology.Epoch, i int, owners []int) (owner int, ok bool) {
	zone := func(j int) string { return e.Standing(j).Goal.Zone }
	inZone := map[string]int{}
	for _, j := range owners {
		inZone[zone(j)]++
	}
	higher := slices.DeleteFunc(slices.Clone(owners), func(j int) bool {
		spreadsLess := zone(j) != zone(i) && inZone[zone(j)] <= inZone[zone(i)]
		return compareOrdinals(e, j, i) < 0 || spreadsLess
	})
	if len(higher) == 0 || slices.Contains(owners, i) {
		return 0, false
	}
	return slices.MaxFunc(higher, func(a, b int) int { return compareOrdinals(e, a, b) }), true
}

// preferLowOrdinals returns the owners of a data centre after the candidates have replaced owners with higher
// ordinals.
func preferLowOrdinals(e *topology.Epoch, owners, candidates []int) []int {
	slices.SortFunc(candidates, func(a, b int) int { return compareOrdinals(e, a, b) })
	for _, i := range candidates {
		owner, ok := higherOrdinalOwnerToReplace(e, i, owners)
		if ok {
			owners[slices.Index(owners, owner)] = i
		}
	}
	return owners
}

// HasDisplacedOwner reports whether a standby in e, provided that it is healthy, should replace an owner with a
// higher ordinal.
func HasDisplacedOwner(e *topology.Epoch) bool {
	if !e.Policy.Persistent || e.Policy.Owners == 0 {
		return false
	}
	for _, centre := range membersByCentre(e) {
		owners := slices.DeleteFunc(slices.Clone(centre), func(i int) bool { return e.Members[i].Weight == 0 })
		for _, i := range centre {
			_, ok := higherOrdinalOwnerToReplace(e, i, owners)
			if ok {
				return true
			}
		}
	}
	return false
}

// ownersAreStable reports whether all owners in a data centre respond and none is stopping or leaving. Otherwise
// more urgent moves take priority.
func (p *rolePlanner) ownersAreStable(centre []int) bool {
	return !slices.ContainsFunc(centre, func(i int) bool {
		return p.isOwner(i) && (!p.members[i].Answered || p.next[i].Stop != 0 || p.next[i].Leaving)
	})
}

// AwaitsFullStop reports whether the epoch next should be delayed because it would complete a handover to higher
// ordinals too soon.
//
// When a StatefulSet stops several low ordinals together, it is usually stopping all pods, and the standbys may
// just be slower to announce it. If it later restarts with fewer pods, the higher ordinals will be missing. So the
// data is copied immediately, but ownership does not change while all stopping owners are Patient.
func AwaitsFullStop(e, next *topology.Epoch, members []Member) bool {
	if !e.Policy.Persistent {
		return false
	}
	var relieved, successors []int
	for i, m := range e.Members {
		after, _ := next.Member(m.ID)
		switch {
		case isHandingOver(e, i) && !members[i].Patient:
			return false
		case isHandingOver(e, i) && after.Weight == 0:
			relieved = append(relieved, i)
		case m.Weight == 0 && after.Weight > 0:
			successors = append(successors, i)
		}
	}
	byOrdinal := func(a, b int) int { return compareOrdinals(e, a, b) }
	return len(relieved) > 0 && len(successors) > 0 &&
		byOrdinal(slices.MaxFunc(successors, byOrdinal), slices.MinFunc(relieved, byOrdinal)) > 0
}
