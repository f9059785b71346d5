package repair

import (
	"sync"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// To raise a horizon every owner writes to its disk. So the rounds of an idle cluster repeat
// the horizon that they have, which writes nothing. Their merges still bring the driver what
// only other owners have taken, and then it is not idle any more.
//
// After the last write the horizon is raised twice. A copy of a directory that was made between
// the first promise and its merge may lack a delete, and only a horizon above that promise
// exposes it (rule: older-copy).

// raised has, by partition, the last two horizons that this node's rounds have set in an epoch.
type raised struct {
	sync.Mutex
	epoch        uint64
	last, before []uint64
}

// note takes in a round that has ended.
func (h *raised) note(v *cluster.View, partitions ring.Set, horizon uint64) {
	h.Lock()
	defer h.Unlock()
	if n := v.Ring.Partitions(); h.last == nil || h.epoch != v.Number {
		h.epoch, h.last, h.before = v.Number, make([]uint64, n), make([]uint64, n)
	}
	for p := range partitions.All() {
		if horizon > h.last[p] {
			h.before[p], h.last[p] = h.last[p], horizon
		}
	}
}

// lowest gives the lowest of each among some partitions; 0 where there was no such round.
func (h *raised) lowest(v *cluster.View, partitions ring.Set) (last, before uint64) {
	h.Lock()
	defer h.Unlock()
	if h.last == nil || h.epoch != v.Number || partitions.Len() == 0 {
		return 0, 0
	}
	last, before = ^uint64(0), ^uint64(0)
	for p := range partitions.All() {
		last, before = min(last, h.last[p]), min(before, h.before[p])
	}
	return last, before
}

// idleRounds is how many rounds that only repeat a horizon a node drives in roundEvery. With several
// data centres it has hundreds of groups. It then drives enough for each to come up within idleTurns, or the
// horizon's age would raise an alarm.
const idleRounds, idleTurns = 6, 20

// dueGroups are the groups for the next rounds: all whose horizon is to rise, and the idle ones
// whose turn it is.
func (r *Repair) dueGroups(v *cluster.View, turn *int) (due []cluster.Group) {
	groups, first, idle := r.Driven(v), *turn, 0
	for i := range groups {
		at := (first + i) % len(groups)
		switch g := groups[at]; {
		case r.restsAt(v, g) == 0:
			due = append(due, g)
		case idle < max(idleRounds, len(groups)/idleTurns+1):
			due, idle, *turn = append(due, g), idle+1, at+1
		}
	}
	return due
}

// restsAt is the horizon of a group if raising it is of no use, else 0.
func (r *Repair) restsAt(v *cluster.View, g cluster.Group) uint64 {
	last, before := r.raised.lowest(v, g.Partitions)
	if before > r.store.Clock.UsedUntil() && vclock.StampTime(last).UnixMilli() > r.store.Engine().Expired() {
		return last
	}
	return 0
}

// routineRound runs the round of a group that is due, and raises the horizon only if that is
// of use.
func (r *Repair) routineRound(v *cluster.View, g cluster.Group) error {
	if horizon := r.restsAt(v, g); horizon != 0 {
		return r.round(v, g, horizon)
	}
	if err := r.Round(v, g); err != nil {
		return err
	}
	last, before := r.raised.lowest(v, g.Partitions)
	if used := r.store.Clock.UsedUntil(); before <= used && used < last && r.life.Pause(secondRaise) {
		return r.Round(v, g)
	}
	return nil
}
