package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore/internal/topology"
)

// logEpoch logs how the epoch next differs from the last one that this node knew.
func (m *membership) logEpoch(last, next *topology.Epoch) {
	log := m.cluster.life.Logger
	log.Info("kvstore: new epoch", "epoch", next.Number, "members", len(next.Members), "change", describeEpochChanges(last, next))
	if last == nil {
		return
	}
	for i, member := range last.Members {
		if now, ok := next.Member(member.ID); ok && now.UID != member.UID && last.HoldsData(i) && !last.Standing(i).Leaving {
			log.Warn("kvstore: "+member.ID+" has lost its directory, and is back with an empty one", "member", member.ID,
				"advice", "it rebuilds its data from the other owners; unless its disk was replaced, check that its volume is mounted")
		}
	}
}

// describeEpochChanges lists the differences between two epochs. last is nil if next is this node's first epoch.
func describeEpochChanges(last, next *topology.Epoch) string {
	var changes []string
	if last == nil {
		for _, member := range next.Members {
			changes = append(changes, member.ID)
		}
		return "the members are " + strings.Join(changes, ", ")
	}
	noteIf := func(changed bool, format string, a ...any) {
		if changed {
			changes = append(changes, fmt.Sprintf(format, a...))
		}
	}
	for _, member := range last.Members {
		noteIf(next.Ring.Index(member.ID) < 0, "%s has left", member.ID)
	}
	for i, member := range next.Members {
		id := member.ID
		now := next.Standing(i)
		j := last.Ring.Index(id)
		if j < 0 {
			noteIf(now.Standby, "%s joins as a standby", id)
			noteIf(!now.Standby, "%s joins", id)
			continue
		}
		was := last.Standing(j)
		noteIf(member.UID != last.Members[j].UID, "%s was replaced by a node with an empty directory", id)
		noteIf(member.Addr != last.Members[j].Addr, "%s has the address %s", id, member.Addr)
		noteIf(describeRole(now) != describeRole(was), "%s is %s", id, describeRole(now))
		noteIf(now.Goal.Weight != was.Goal.Weight, "%s gets the weight %v", id, now.Goal.Weight)
		noteIf(now.Goal.Zone != was.Goal.Zone, "%s moves to zone %s", id, now.Goal.Zone)
		noteIf(now.Goal.DataCenter != was.Goal.DataCenter, "%s moves to data centre %s", id, now.Goal.DataCenter)
		noteIf(now.Stop != 0 && now.Stop != was.Stop, "%s is shutting down", id)
		noteIf(now.Stop == 0 && was.Stop != 0, "%s has restarted", id)
		noteIf(now.Turn && !was.Turn, "it is %s's turn to stop", id)
	}
	sameMove := last.Move != nil && next.Move != nil && last.Move.Since == next.Move.Since
	noteIf(last.Move != nil && !sameMove, "rebalancing has finished")
	if next.Move != nil {
		noteIf(!sameMove, "rebalancing of %d partitions begins", next.Ring.Select(next.Moving).Len())
	}
	replicas := cmp.Or(next.GoalN, next.Ring.N())
	noteIf(replicas != cmp.Or(last.GoalN, last.Ring.N()), "the number of replicas becomes %d", replicas)
	noteIf(next.Format() != last.Format(), "the format is now %d, which cannot be undone", next.Format())
	noteIf(next.Policy != last.Policy, "the policy is %d owners, persistent %t, replace after %v",
		next.Policy.Owners, next.Policy.Persistent, next.Policy.ReplaceAfter)
	noteIf(!slices.Equal(next.Holds, last.Holds), "%d joining nodes are on hold", len(next.Holds))
	noteIf(!slices.Equal(next.Intent, last.Intent), "the autoscaler's plan has changed")
	return cmp.Or(strings.Join(changes, "; "), "the members and their roles are unchanged")
}

func describeRole(s topology.Standing) string {
	switch {
	case s.Expelled:
		return "expelled by force"
	case s.Lost:
		return "being removed"
	case s.Leaving:
		return "leaving"
	case s.Joining:
		return "joining"
	case s.Standby:
		return "a standby"
	}
	return "a full member"
}
