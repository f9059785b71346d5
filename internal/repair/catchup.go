package repair

import (
	"maps"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
)

const (
	// turnEvery is the time between two routine exchanges of one node, whatever the number of its partners.
	turnEvery = 5 * time.Second
	// hintsOver is the time without hints after which no more are expected.
	hintsOver = time.Second
	// maxPutOff is how often in a row a routine exchange with one partner waits for hints.
	maxPutOff = 12
)

// A partner is what catchUpLoop keeps of another owner.
type partner struct {
	uid uint64
	// The partitions in need have a pass of their own, since the node is not ready until that is over.
	needed, routine pass
	// harmless are the offsets of sums after which an exchange has found the records equal. While one stays
	// the same, both sides have logged the same since.
	harmless offsets
	visited  time.Time // its last routine turn
	putOff   int
}

// catchUpLoop exchanges what lies above the horizon. In each turn it takes the partitions in need, with
// all their owners, and then those whose sums differ from one partner's.
func (r *Repair) catchUpLoop() {
	all := map[uint64]*partner{}
	for turn := run.Now().Add(turnEvery + r.store.Self.Jitter()); !r.life.Stopped(); {
		purpose := r.awaitTurn(turn)
		turn = run.Now().Add(turnEvery)
		v := r.cluster.View()
		if v == nil || r.store.Loading.Pending() != nil || r.life.Stopped() {
			continue
		}
		maps.DeleteFunc(all, func(uid uint64, _ *partner) bool { return v.Shared(uid) == nil || purpose == afterHeal })
		r.settleNeeds()
		var next *partner
		for _, uid := range r.partners(v) {
			if all[uid] == nil {
				all[uid] = &partner{uid: uid, harmless: offsets{}}
			}
			r.exchangeNeeded(all[uid], purpose)
			if next == nil || all[uid].visited.Before(next.visited) {
				next = all[uid]
			}
		}
		if next != nil {
			r.exchangeUnequal(r.cluster.View(), next)
		}
	}
}

// awaitTurn waits for the next turn, and gives the purpose of its exchanges for needs. After a heal the
// turn comes as soon as a cut covers these, since the node is not healthy until they are settled.
func (r *Repair) awaitTurn(turn time.Time) Purpose {
	for !r.clockCompared() && r.life.Pause(viewRetry) {
		// No exchange can begin before that.
	}
	r.needs.date(r.latestStamp())
	_, err := run.Wait(r.life.Context(), turn, r.needs.healed)
	if err != nil {
		return Needed
	}
	r.life.Pause(min(r.needs.dueIn(r.cutNow()), 2*r.life.MaxClockOffset+cutMargin) + 10*time.Millisecond)
	return afterHeal
}

// exchangeNeeded exchanges the partitions in need with a partner, until that is done or fails.
func (r *Repair) exchangeNeeded(with *partner, purpose Purpose) {
	x := &with.needed
	if x.over() {
		cut := r.cutNow()
		due := r.needsWhere(func(_ int, n need) bool { return n.dueWith(with.uid, cut) })
		*x = pass{left: Piece{Purpose: purpose, Partitions: due, AboveHorizon: true}, cut: cut}
	}
	for x.ready() {
		r.needs.compared(r.advance(x, with.uid), with.uid, x.cut)
		r.settleNeeds()
	}
}

// exchangeUnequal exchanges the partitions whose sums differ from a partner's, for about one turn.
func (r *Repair) exchangeUnequal(v *cluster.View, with *partner) {
	with.visited = run.Now()
	if r.hintsUnderWay(with.uid) && with.putOff < maxPutOff {
		with.putOff++
		return
	}
	x := &with.routine
	x.left.Purpose, x.left.AboveHorizon = Routine, true
	if x.over() {
		x.left.From = 0
	}
	// The sums are asked for in each turn, since a round may have made the rest of the pass needless. No
	// slot of them reaches beyond the cut.
	first := v.Ring.Partition(x.left.From)
	ahead := v.Ring.Select(func(p int) bool { return p >= first }).Intersect(v.Shared(with.uid)).Without(r.store.Damage.Incomplete())
	unequal, found := r.unequal(v, with.uid, ahead, r.cutNow()-r.store.Sums.Width(), with.harmless)
	x.left.Partitions, x.differed = unequal, v.Ring.NewSet()
	if x.left.From > 0 {
		delete(found, first) // its beginning was compared before these sums
	}
	if x.over() {
		r.Counts.Exchanges.Add(1)
	}
	for began := run.Now(); x.ready() && run.Since(began) < turnEvery; {
		finished := r.advance(x, with.uid)
		for p := range finished.Without(x.differed).All() {
			if offset, ok := found[p]; ok {
				with.harmless[p] = offset
			}
		}
	}
	if x.over() {
		with.putOff = 0
	}
}

// hintsUnderWay reports whether hints are going to a member, or coming here from anywhere.
// They bring what a routine exchange would find.
func (r *Repair) hintsUnderWay(uid uint64) bool {
	return r.hints.Pending()[uid].Hints > 0 || run.Since(time.Unix(0, r.lastHint.Load())) < hintsOver
}
