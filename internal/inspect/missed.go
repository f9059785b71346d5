package inspect

import (
	"slices"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// ReadinessRequest is sent in the key field of a status request to ask only for the missed writes that make a member
// unhealthy.
const ReadinessRequest = "*"

// MissedWrites describes which owners in this node's data centre have missed writes. Other data centres are ignored,
// because during a WAN outage they hold writes for every local node.
type MissedWrites struct {
	// Holder is the ID of a member that holds undelivered hints or repair requests for this node, or "".
	Holder string
	// AreTolerated is set if this node stays healthy even if it has missed writes.
	AreTolerated bool
}

// An ownerState says whether another owner has missed writes.
type ownerState uint8

const (
	// An owner is unavailable if it is not known to have missed writes, but is silent or cannot serve for another reason.
	ownerUnavailable ownerState = iota
	ownerBehind
	ownerComplete
)

// An otherOwner is another member of this node's data centre that stores data.
type otherOwner struct {
	state ownerState
	// wasApart is set if this node may have missed writes because it had no contact with the owner.
	wasApart bool
}

// toleratesMissedWrites reports whether a node that has missed writes stays healthy. It does until half of the owners can
// serve in its place, so that an overload or packet loss never takes most nodes out of service.
//
// A node that has lost contact with owners may be far behind them, so they must all have missed writes too.
func toleratesMissedWrites(wasAway bool, others []otherOwner) bool {
	complete := 0
	for _, o := range others {
		if (wasAway || o.wasApart) && o.state != ownerBehind {
			return false
		}
		if o.state == ownerComplete {
			complete++
		}
	}
	if len(others) == 0 {
		return !wasAway
	}
	owners := len(others) + 1
	return 2*complete < owners
}

// FindMissedWrites summarizes the members' answers to a ReadinessRequest that was sent at the given time. If they show
// that this node has caught up, it no longer counts as having been away.
func (in *Inspector) FindMissedWrites(v *cluster.View, answers []cluster.Answer, asked time.Time) MissedWrites {
	if v.Self < 0 {
		return MissedWrites{}
	}
	var m MissedWrites
	states := map[uint64]ownerState{}
	behind := in.targetsOfOwnHints(v)
	haveAllReplied := true
	for i, a := range answers {
		n := &v.Nodes[i]
		if !n.Near || n.Local() {
			continue
		}
		reply, err := cluster.DecodeAnswer(a, replica.DecodeConditionReply)
		if err != nil {
			// A member that fails to reply is assumed to hold no writes for others.
			haveAllReplied = haveAllReplied && !n.Up()
			continue
		}
		states[n.UID] = reportedOwnerState(v, i, &reply)
		for _, kept := range reply.Kept {
			target := v.Successor(kept.Target)
			behind = append(behind, target)
			if target == v.Nodes[v.Self].UID {
				m.Holder = n.ID
			}
		}
	}
	for _, uid := range behind {
		states[uid] = ownerBehind
	}

	// This node's own state is read after the answers, because a member may have delivered its repair requests just
	// before it replied.
	s := in.sampleContact(in.cluster.View())
	s.isBehind = s.isBehind || m.Holder != ""
	if haveAllReplied {
		s.polledAt = asked
	}
	wasAway, apart := in.absence.observe(s)
	var others []otherOwner
	for _, n := range otherNearOwners(v) {
		others = append(others, otherOwner{state: states[n.UID], wasApart: slices.Contains(apart, n.UID)})
	}
	m.AreTolerated = toleratesMissedWrites(wasAway, others)
	return m
}

// targetsOfOwnHints returns the UIDs of the members for which this node holds hints or repair requests.
func (in *Inspector) targetsOfOwnHints(v *cluster.View) (uids []uint64) {
	for target, kept := range in.hints.Backlogs() {
		if kept.Hints > 0 || kept.Partitions > 0 {
			uids = append(uids, v.Successor(target))
		}
	}
	return uids
}

// reportedOwnerState returns the state that a member reports about itself.
func reportedOwnerState(v *cluster.View, member int, reply *replica.ConditionReply) ownerState {
	for p := range ring.Set(reply.Needed).All() {
		// A partition that is still moving to the member is served by its old owners.
		if p < v.Ring.Partitions() && slices.Contains(v.Ring.Owners(p), int32(member)) {
			return ownerBehind
		}
	}
	if reply.Refuses || ring.Set(reply.Incomplete).Len() > 0 || v.Standing(member).Leaving {
		return ownerUnavailable
	}
	return ownerComplete
}

// otherNearOwners returns the other members in this node's data centre that store data and have finished joining.
func otherNearOwners(v *cluster.View) (owners []*cluster.Node) {
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.Near && !n.Local() && v.Members[i].Weight > 0 && !v.Standing(i).Joining {
			owners = append(owners, n)
		}
	}
	return owners
}
