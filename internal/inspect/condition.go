package inspect

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// conditionTimeout is how long a member may take to answer and still count towards a quorum.
const conditionTimeout = 500 * time.Millisecond

// A Condition is how one member stands. Its fields are those of kvstore.MemberStatus.
type Condition struct {
	Partitions, Primary, Lacking int
	SafeToStop                   bool
	// Replacement says that an empty node has answered in the member's place.
	Replacement bool
	// OtherGrants says that it has answered, and that its grants are not those of this node.
	OtherGrants bool
	// Links are those from the member, as far as it has told them.
	Links []Link

	reply        *replica.ConditionReply // nil if it did not answer
	pendingHints int                     // hints and marks that others keep for it
	busy         bool                    // it answered, but only that it is overloaded
}

// Silent reports whether the member did not tell its condition.
func (c *Condition) Silent() bool { return c.reply == nil && !c.busy }

// Refuses reports whether the member says that it takes no writes.
func (c *Condition) Refuses() bool { return c.reply != nil && c.reply.Refuses }

// Incomplete are the partitions of which the member says that it has lost data.
func (c *Condition) Incomplete() ring.Set {
	if c.reply == nil {
		return nil
	}
	return c.reply.Incomplete
}

// A quorumRisk is how near a partition is to having no quorum.
type quorumRisk int

const (
	quorumSafe quorumRisk = iota
	quorumAtRisk
	quorumLost
)

// countsForQuorum reports whether the member counts towards the quorums of partition p.
func (c *Condition) countsForQuorum(p int) bool {
	return c.reply != nil && !c.reply.Refuses && !ring.Set(c.reply.Incomplete).Has(p)
}

// StalledAfter is the delay of a log from which it counts as down, and not as slow: writes are then
// about to miss their deadline.
func (in *Inspector) StalledAfter() time.Duration { return in.life.MaxRequest / 2 }

func (in *Inspector) encodeCondition(v *cluster.View, key []byte) []byte {
	refuses := in.store.Engine().Refuses() || in.store.LacksSpace() || in.store.Throttle.Delay() > in.StalledAfter()
	p := replica.ConditionReply{Reply: in.store.Head(replica.OK), Refuses: refuses}
	p.Keys = in.store.Engine().EstimatedKeys()
	p.Counted = true
	incomplete, needed := v.Held, v.Held.Intersect(in.repair.Needs().Union(in.store.Moves.Pending(v.Place)))
	if in.cluster.TrustedHere() {
		incomplete = v.Held.Intersect(in.store.Damage.Incomplete())
	}
	if incomplete.Len()+needed.Len() > 0 {
		p.Incomplete = incomplete
		p.Needed = needed
	}
	for uid, b := range in.hints.Pending() {
		if b.Hints > 0 || b.Partitions > 0 {
			p.Kept = append(p.Kept, replica.Kept{Target: uid, Hints: uint32(b.Hints), Partitions: uint32(b.Partitions)})
		}
	}
	if string(key) == withGrants {
		return appendGrants(p.Append(nil), in.grants())
	}
	return p.Append(nil)
}

// Conditions gives the condition of each member, in the order of v.Nodes, the number of
// partitions that lose their quorum if one more member goes, and how many of those have none now.
func (in *Inspector) Conditions(ctx context.Context, v *cluster.View) (all []Condition, atRisk, noQuorum int) {
	all = make([]Condition, len(v.Nodes))
	own := make(chan cluster.Answer, 1)
	waiting := map[uint64]int{}
	own <- cluster.Answer{Body: in.encodeCondition(v, []byte(withGrants))}
	deadline := run.Now().Add(conditionTimeout + in.cluster.Distance(v))
	links := in.cluster.AskAll(v, opLinks, []byte{'*'}, nil, deadline)
	for i, a := range in.cluster.AskAll(v, replica.OpCondition, []byte(withGrants), own, deadline)(ctx) {
		all[i].busy = a.Epoch > 0 && a.Err == errs.Overloaded
		all[i].Replacement = v.Nodes[i].Replacement(a)
		// An older version is there, but does not say what it lacks.
		if p, err := cluster.Decode(a, decodeConditionWithGrants); err == nil || err == errs.Older {
			all[i].reply, all[i].OtherGrants = &p.ConditionReply, p.grants != in.grants()
			for _, k := range p.Kept {
				waiting[v.Successor(k.Target)] += int(k.Hints) + int(k.Partitions)
			}
		}
	}
	for i, a := range links(ctx) {
		all[i].Links = decodeLinks(v, a)
		if v.Nodes[i].Local() {
			all[i].Links = localLinks(v)
		}
		all[i].SafeToStop = true
		all[i].pendingHints = waiting[v.Nodes[i].UID]
	}
	for p := range v.Ring.Partitions() {
		all[v.Ring.Owners(p)[0]].Primary++
		for _, i := range v.Holders(p) {
			c := &all[i]
			c.Partitions++
			if c.reply == nil || ring.Set(c.reply.Incomplete).Has(p) || ring.Set(c.reply.Needed).Has(p) {
				c.Lacking++ // one that is silent may come back with nothing
			}
		}
		risk := assessPartition(v, v.Ring.Owners(p), p, all)
		if v.Moving(p) {
			risk = max(risk, assessPartition(v, v.Move.To.Owners(p), p, all))
		}
		if risk == quorumLost {
			noQuorum++
		}
		if risk != quorumSafe {
			atRisk++
		}
	}
	for i := range all {
		all[i].Lacking = min(all[i].Lacking+all[i].pendingHints, all[i].Partitions)
		switch s := v.Standing(i); {
		case s.Joining && !s.Leaving && s.Goal.Weight > 0:
			all[i].Lacking = max(all[i].Lacking, 1)
		case s.Leaving && !s.Lost && !s.Joining: // its leave would stand still
			all[i].SafeToStop = false
		}
	}
	markEssentialVoters(v, all)
	markEssentialForLinks(v, all)
	return all, atRisk, noQuorum
}

// markEssentialVoters clears SafeToStop of members without which most voters would be away: no node that
// starts would be ready then, and no member could be removed.
func markEssentialVoters(v *cluster.View, all []Condition) {
	var responding []int
	for i := range all {
		if v.Standing(i).Votes() && all[i].reply != nil {
			responding = append(responding, i)
		}
	}
	for _, i := range responding {
		all[i].SafeToStop = all[i].SafeToStop && len(responding) > min(replica.Majority(v.Voters()), v.Voters()-1)
	}
}

// assessPartition clears SafeToStop of those old, or new, owners that partition p cannot do without, and gives
// the danger that p is in.
func assessPartition(v *cluster.View, side []int32, p int, all []Condition) (risk quorumRisk) {
	for n, owners := range v.Quorums(side) {
		serving := 0
		busy := 0
		majority := replica.Majority(len(owners))
		for _, i := range owners {
			if all[i].countsForQuorum(p) {
				serving++
			} else if all[i].busy { // not down, but nothing to rely on either
				busy++
			}
		}
		switch {
		case n > 0 && len(owners) <= 2: // a data centre that never has an owner to spare
		case serving+busy < majority:
			risk = quorumLost
		case serving <= majority:
			risk = max(risk, quorumAtRisk)
		}
		for j, i := range owners {
			left := serving
			if all[i].countsForQuorum(p) {
				left--
			}
			if len(owners) == 2 && left > 0 { // what the other one missed, only this one has
				if other := &all[owners[1-j]]; other.pendingHints > 0 || ring.Set(other.reply.Needed).Has(p) {
					left = 0
				}
			}
			if left < min(majority, len(owners)-1) {
				all[i].SafeToStop = false
			}
		}
	}
	return risk
}

// An answer carries the sum of a member's grants behind its condition, so that a status takes no second
// question.
//
//	replica.ConditionReply | [sum of the grants 8]
//
// Released versions refuse a reply with the sum, so it goes only to those who ask for it.

// withGrants is the key of a request that asks for the sum. Versions that have no grants ignore the key.
const withGrants = "g"

const grantsChecksumBytes = 8

// An conditionWithGrants is the reply to such a request.
type conditionWithGrants struct {
	replica.ConditionReply
	grants uint64 // 0 if the member has none
}

func appendGrants(reply []byte, sum uint64) []byte {
	return binary.LittleEndian.AppendUint64(reply, sum)
}

// decodeConditionWithGrants tells by the length whether there is a sum: the entries that end a ConditionReply have 16
// bytes each, so a reply with 8 more is none.
func decodeConditionWithGrants(b []byte) (a conditionWithGrants, err error) {
	a.ConditionReply, err = replica.DecodeConditionReply(b)
	if end := len(b) - grantsChecksumBytes; err == replica.ErrMalformed && end > 0 {
		a.ConditionReply, err = replica.DecodeConditionReply(b[:end])
		a.grants = binary.LittleEndian.Uint64(b[end:])
	}
	return a, err
}

// What follows is what a node must know of the others to judge its own health.

// OthersAreSlow reports whether at least half of the other members that hold data have a slow log.
// It waits so long for them.
func (in *Inspector) OthersAreSlow(wait time.Duration) bool {
	ctx, cancel := context.WithTimeout(in.life.Context(), wait)
	defer cancel()
	var others []*cluster.Node
	v := in.cluster.View()
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Local() && n.Up() && v.Members[i].Weight > 0 {
			others = append(others, n)
			n.Probe()
		}
	}
	slow := 0
	for _, n := range others {
		if n.Degraded || n.SlowSyncs || in.cluster.Hangs(ctx, n) {
			slow++
		}
	}
	return slow > 0 && 2*slow >= len(others)
}

// OthersRefuse reports whether at least half of the other members that hold data, and have answered, take no writes.
func (in *Inspector) OthersRefuse(v *cluster.View, answers []cluster.Answer) bool {
	others := 0
	refusing := 0
	for i, a := range answers {
		reply, err := cluster.Decode(a, replica.DecodeConditionReply)
		if err != nil || v.Nodes[i].Local() || v.Members[i].Weight == 0 {
			continue
		}
		others++
		if reply.Refuses {
			refusing++
		}
	}
	return refusing > 0 && 2*refusing >= others
}

// KeeperOfMissed names a member that answered that it keeps hints or marks for this node, unless all
// that answer have missed writes too: overload or a lossy network would turn callers away from all.
// Only this node's data centre counts, since all of it misses writes while a link is down.
func (in *Inspector) KeeperOfMissed(v *cluster.View, answers []cluster.Answer) string {
	keepers := map[uint64]string{} // by the member that has missed writes
	for target, kept := range in.hints.Pending() {
		if kept.Hints > 0 || kept.Partitions > 0 {
			keepers[v.Successor(target)] = "" // this node
		}
	}
	var others []uint64 // that hold data, and have answered
	for i, a := range answers {
		if !v.Nodes[i].Near {
			continue
		}
		reply, err := cluster.Decode(a, replica.DecodeConditionReply) // another's silence is no fault of this node
		if err == nil && v.Members[i].Weight > 0 {
			others = append(others, v.Nodes[i].UID)
		}
		for _, kept := range reply.Kept {
			keepers[v.Successor(kept.Target)] = v.Nodes[i].ID
		}
	}
	complete := func(uid uint64) bool { _, missed := keepers[uid]; return !missed }
	if v.Self < 0 || (len(others) > 0 && !slices.ContainsFunc(others, complete)) {
		return ""
	}
	return keepers[v.Nodes[v.Self].UID]
}
