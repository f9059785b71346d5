package fleet

import (
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/wording"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

// This file concerns the changes of owners that only an operator makes.

// CheckChange returns an error if PlanRoles would undo the change c, or never complete it. The epoch e must already
// contain c.
func CheckChange(e *topology.Epoch, c topology.Change, members []Member) error {
	p := newRolePlanner(e, members)
	for _, centre := range p.centres {
		if err := p.checkChangeInCentre(c, centre); err != nil {
			return err
		}
	}
	return nil
}

func (p *rolePlanner) checkChangeInCentre(c topology.Change, centreMembers []int) error {
	promotes := false
	relieves := false
	for _, i := range centreMembers {
		id := p.Members[i].ID
		isNamed := slices.ContainsFunc(c.Goals, func(goal ring.Node) bool { return goal.ID == id })
		isPromoted := isNamed && !p.isOwner(i) && p.next[i].Goal.Weight > 0
		if isPromoted && p.lacksVolume(i) {
			return lacksVolumeError(id)
		}
		goes := slices.Contains(c.Leave, id) || (isNamed && p.next[i].Goal.Weight == 0)
		promotes = promotes || isPromoted
		// The removal of a dead owner may wait for a standby, since waiting takes no node out of service.
		relieves = relieves || (goes && p.isOwner(i) && !p.members[i].Silent)
	}
	chosen, ranks := p.pickOwners(centreMembers)
	if promotes && !slices.ContainsFunc(centreMembers, p.isOwner) && len(chosen) < p.minOwners() {
		return errs.Invalidf("data centre %q needs %d owners, and only %d of its instances can take data; start the others first",
			p.Members[centreMembers[0]].DataCenter, p.minOwners(), len(chosen))
	}
	staying := slices.DeleteFunc(chosen, func(i int) bool { return ranks[i] == rankDemoted })
	bystander := slices.IndexFunc(centreMembers, func(i int) bool { return !p.isOwner(i) && p.lacksVolume(i) })
	// A change that leaves no owner at all gives up the whole data centre, which needs no successor.
	if relieves && bystander >= 0 && len(staying) > 0 && len(staying) < p.Ring.N() {
		return lacksVolumeError(p.Members[centreMembers[bystander]].ID)
	}
	return nil
}

func lacksVolumeError(id string) error {
	return errs.Invalidf("%s declares no volume, so it gets no data; use an instance with a volume and {Options.Persistent|--persistent}, "+
		"or to stop using volumes, first roll all owners out without {Persistent|--persistent}", id)
}

// AdviseFirstOwners returns the command that gives a data centre its first owners, if one has none and enough standbys.
// Otherwise it returns nil.
func AdviseFirstOwners(e *topology.Epoch, members []Member) error {
	p := newRolePlanner(e, members)
	for _, centre := range p.centres {
		if slices.ContainsFunc(centre, p.isOwner) || slices.ContainsFunc(centre, p.isMeantToOwn) {
			continue
		}
		chosen, _ := p.pickOwners(centre)
		if len(chosen) < p.minOwners() {
			continue
		}
		slices.Sort(chosen)
		var weights []string
		for _, i := range chosen {
			weights = append(weights, fmt.Sprintf("%s=%v", e.Members[i].ID, members[i].Weight))
		}
		return wording.Errorf("data centre %q has only standbys; if it is meant to hold data, "+
			"use {DB.Change with the Weights |'kvctl change --weight }%s{|'}; otherwise correct their {Options.DataCenter|--data-center}",
			e.Members[centre[0]].DataCenter, strings.Join(weights, ","))
	}
	return nil
}
