package inspect

import (
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// ReadinessRequest is sent in the key field of a status request to ask only for the missed writes that make a member
// unhealthy. Versions up to 0.8.0 also report partitions to stream, and writes that their whole data centre has missed.
const ReadinessRequest = "*"

const (
	// absenceCheckInterval is how often a node checks whether it is cut off.
	absenceCheckInterval = time.Second
	// minPause is how late that check must be to show that the process was paused.
	minPause = 2 * time.Second
)

// MissedWrites describes which owners in this node's data centre have missed writes. Other data centres are ignored,
// because during a WAN outage they hold writes for every local node.
type MissedWrites struct {
	// Holder is the ID of a member that holds undelivered hints or repair requests for this node, or "".
	Holder string
	// WasAway is set if this node was down or cut off, and has not caught up since.
	WasAway bool
	// Up is the number of other owners that are up, and Answered is how many of them have replied. Complete counts those
	// that have replied and have missed no writes.
	Up, Answered, Complete int
	// Unknown counts the other owners, up or down, that have not replied and for which no member holds writes.
	Unknown int
}

// AreTolerated reports whether this node stays healthy even if it has missed writes. Otherwise an overload or packet loss
// would take most nodes out of service at once. A node that was away may be far behind, so it serves only if no owner is
// complete.
func (m MissedWrites) AreTolerated() bool {
	if m.WasAway || m.Up == 0 {
		return m.Answered > 0 && m.Complete+m.Unknown == 0
	}
	owners := m.Up + 1
	return 2*m.Complete < owners
}

// FindMissedWrites summarizes the members' answers to a ReadinessRequest.
func (in *Inspector) FindMissedWrites(v *cluster.View, answers []cluster.Answer) MissedWrites {
	m := MissedWrites{WasAway: !in.caughtUp.Load()}
	if v.Self < 0 {
		return m
	}
	behind := map[uint64]bool{}
	for target, kept := range in.hints.Backlogs() {
		if kept.Hints > 0 || kept.Partitions > 0 {
			behind[v.Successor(target)] = true
		}
	}
	answered := map[uint64]bool{} // has an entry for each other owner
	for i, a := range answers {
		n := &v.Nodes[i]
		if !n.Near || n.Local() {
			continue
		}
		// A member that fails to reply is assumed to hold no writes for others.
		reply, err := cluster.DecodeAnswer(a, replica.DecodeConditionReply)
		if v.Members[i].Weight > 0 {
			answered[n.UID] = err == nil
		}
		if ring.Set(reply.Needed).Len() > 0 {
			behind[n.UID] = true
		}
		for _, kept := range reply.Kept {
			target := v.Successor(kept.Target)
			behind[target] = true
			if target == v.Nodes[v.Self].UID {
				m.Holder = n.ID
			}
		}
	}
	m.Up, _ = countOtherNearOwners(v)
	for uid, hasAnswered := range answered {
		if hasAnswered {
			m.Answered++
		}
		switch {
		case behind[uid]:
		case hasAnswered:
			m.Complete++
		default:
			m.Unknown++
		}
	}
	return m
}

// countOtherNearOwners counts the other members in this node's data centre that store data.
func countOtherNearOwners(v *cluster.View) (up, down int) {
	for i := range v.Nodes {
		switch n := &v.Nodes[i]; {
		case !n.Near || n.Local() || v.Members[i].Weight == 0:
		case n.Up():
			up++
		default:
			down++
		}
	}
	return up, down
}

// StartTrackingAbsence keeps MissedWrites.WasAway up to date. It sends requests only between the node's return and the end
// of its catching up.
func (in *Inspector) StartTrackingAbsence() {
	in.life.Go(func() {
		for slept := run.Now(); in.life.SleepUnlessStopped(absenceCheckInterval); slept = run.Now() {
			v := in.cluster.View()
			wasPaused := run.Since(slept) > absenceCheckInterval+minPause
			switch {
			case wasPaused || isCutOff(v):
				in.caughtUp.Store(false)
			case !in.caughtUp.Load():
				in.caughtUp.Store(in.hasCaughtUp(v))
			}
		}
	})
}

// isCutOff reports whether this node is no member, or fails to reach at least half of the other owners in its data centre.
// v may be nil.
func isCutOff(v *cluster.View) bool {
	if v == nil || v.Self < 0 {
		return true
	}
	up, down := countOtherNearOwners(v)
	return down > 0 && down >= up
}

// hasCaughtUp reports whether neither this node nor the members that are up know of writes that it has missed.
func (in *Inspector) hasCaughtUp(v *cluster.View) bool {
	isBehind := func() bool { return v.Held.Intersect(in.repair.PartitionsBehindOwnDataCentre()).Len() > 0 }
	// Standbys do not ask, because they store no data and may be numerous.
	if v.Held.Len() == 0 || !in.cluster.Ready() || isBehind() {
		return false
	}
	wait := in.cluster.AskAll(v, replica.OpCondition, []byte(ReadinessRequest), nil, run.Now().Add(statusTimeout))
	m := in.FindMissedWrites(v, wait(in.life.Context()))
	// A member may have delivered its repair requests just before it replied.
	return m.Answered == m.Up && m.Holder == "" && !isBehind()
}
