package fleet

import (
	"cmp"
	"slices"
	"time"

	"example.com/kvstore/topology"
)

// A StatefulSet scales down from its highest ordinal, ends those pods together, and does not wait for their data. So
// persistent owners belong on the lowest ordinals, and return there after a replacement.

// minStandbyUptime is how long a standby must have run before it takes a place back. Pods that return together then share
// one move, and one that crashes soon after each start causes none.
const minStandbyUptime = 30 * time.Second

// compareOrdinals orders the members a and b by the numbers at the end of their names.
func compareOrdinals(e *topology.Epoch, a, b int) int {
	return cmp.Or(len(e.Members[a].ID)-len(e.Members[b].ID), a-b)
}

// ownerToDisplace reports whether member i should have the place of one of the owners, and of which. That is the highest
// one above it that is in the same zone, or in a zone with more owners.
func ownerToDisplace(e *topology.Epoch, i int, owners []int) (owner int, ok bool) {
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

// preferLowOrdinals gives the owners of a data centre after the candidates have taken the places that are due to them.
func preferLowOrdinals(e *topology.Epoch, owners, candidates []int) []int {
	slices.SortFunc(candidates, func(a, b int) int { return compareOrdinals(e, a, b) })
	for _, i := range candidates {
		owner, ok := ownerToDisplace(e, i, owners)
		if ok {
			owners[slices.Index(owners, owner)] = i
		}
	}
	return owners
}

// Displaced reports whether a standby of e should have an owner's place, if it is fit.
func Displaced(e *topology.Epoch) bool {
	if !e.Policy.Persistent || e.Policy.Owners == 0 {
		return false
	}
	for _, centre := range membersByCentre(e) {
		owners := slices.DeleteFunc(slices.Clone(centre), func(i int) bool { return e.Members[i].Weight == 0 })
		for _, i := range centre {
			_, ok := ownerToDisplace(e, i, owners)
			if ok {
				return true
			}
		}
	}
	return false
}

// ownersAreStable reports whether all owners of a data centre answer and stay. Until then more urgent moves come first.
func (p *rolePlanner) ownersAreStable(centre []int) bool {
	return !slices.ContainsFunc(centre, func(i int) bool {
		return p.isOwner(i) && (!p.members[i].Answered || p.next[i].Stop != 0 || p.next[i].Leaving)
	})
}

// AwaitsFullStop reports whether next would end a handover to higher ordinals too soon. A StatefulSet stops low ordinals
// together mostly when it stops all, and then the standbys may only be slower to say so. If it comes back with fewer pods,
// they are missing. So the data is copied at once, but does not change hands while all stopping owners are Patient.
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
	return len(relieved) > 0 && len(successors) > 0 && byOrdinal(slices.MaxFunc(successors, byOrdinal), slices.MinFunc(relieved, byOrdinal)) > 0
}
