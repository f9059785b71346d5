package repair

import (
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// hintsOver is the time without hints after which no more are expected.
const hintsOver = time.Second

// exchangeLoop runs the background exchanges, one at a time, as a replica.Rota says.
func (r *Repair) exchangeLoop() {
	self := &r.store.Self
	rota := replica.NewRota(run.Now().Add(self.Jitter()), self.Rand(run.Mix(self.Actor)))
	unequal := map[uint64]ring.Set{}
	for r.awaitTurn(rota) {
		v := r.cluster.View()
		if v == nil || v.Self < 0 || !r.cluster.Trusted() {
			continue
		}
		switch work, ok := r.nextExchange(v, rota); {
		case !ok || !defences.Exchange:
		case work.Routine:
			r.runRoutine(v, rota, work, unequal)
		default:
			r.runWalk(v, rota, work)
		}
	}
}

// awaitTurn waits for the next exchange, and reports false when the node stops. After a heal that
// is as soon as a cut covers the needs, since the node is not healthy until they are settled.
func (r *Repair) awaitTurn(rota *replica.Rota) bool {
	wait := max(rota.Turn().Sub(run.Now()), 10*time.Millisecond)
	if _, err := run.Wait(r.life.Context(), run.Now().Add(wait), r.needs.healed); err == nil {
		r.life.Pause(min(r.needs.dueIn(r.cutNow()), 2*r.life.MaxClockOffset+cutMargin) + 10*time.Millisecond)
		rota.Hurry(run.Now(), len(r.cluster.View().Nodes))
	}
	return !r.life.Stopped()
}

// nextExchange tells the rota what has changed and asks it what to do.
func (r *Repair) nextExchange(v *cluster.View, rota *replica.Rota) (replica.ExchangeWork, bool) {
	var up []uint64
	byUID := map[uint64][]uint32{}
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Local() {
			if byUID[n.UID] = v.Shared(n.UID).List(); byUID[n.UID] != nil && n.Up() {
				up = append(up, n.UID)
			}
		}
	}
	shared := func(uid uint64) []uint32 { return byUID[uid] }
	ownersChanged := rota.KeepShared(shared)
	due := v.Ring.NewSet(append(r.needs.due(r.cutNow(), v.Ring.Partitions()), ownersChanged...)...)
	for p := range due.Intersect(v.Owned).All() {
		rota.Need(uint32(p), r.others(v.Owners(p)))
	}
	for p := range due.Intersect(v.Gains()).All() {
		r.needs.note(p, 0) // until the move has ended
	}
	r.settleNeeds(due.Without(v.Held))
	return rota.Next(run.Now(), up, shared)
}

// runRoutine compares the next piece of the partitions whose sums differ from the peer's. unequal
// keeps them, by peer, from the first piece to the last.
func (r *Repair) runRoutine(v *cluster.View, rota *replica.Rota, work replica.ExchangeWork, unequal map[uint64]ring.Set) {
	if r.hintsUnderWay(work.Peer) && rota.PutOff(run.Now(), work) {
		return
	}
	shared := v.Shared(work.Peer).Without(r.store.Damage.Incomplete())
	partitions, known := unequal[work.Peer]
	delete(unequal, work.Peer)
	if !known {
		partitions = r.unequal(v, work.Peer, shared, r.cutNow()-r.store.Sums.Width()) // no slot reaches beyond the cut
	}
	ahead := v.Ring.Select(func(p int) bool { return shared.Has(p) && partitions.Has(p) && p >= v.Ring.Partition(work.From) })
	if ahead.Len() == 0 {
		r.Counts.Exchanges.Add(1)
		rota.Done(run.Now(), work, nil, true, store.LastToken, 0)
		return
	}
	piece := Piece{Purpose: Routine, From: work.From, Partitions: ahead, AboveHorizon: true}
	if shared.Without(partitions).Len() == 0 { // then the peer leaves out what it has lost, and does not refuse
		piece.Partitions = nil
	}
	result, err := r.Exchange(r.life.Context(), work.Peer, piece)
	if err != nil {
		r.failed(rota, work, err)
		return
	}
	rota.Done(run.Now(), work, nil, result.Last, result.End, result.read)
	if !result.Last {
		unequal[work.Peer] = partitions
	}
}

// runWalk compares the next piece of the partitions that the rota names.
func (r *Repair) runWalk(v *cluster.View, rota *replica.Rota, work replica.ExchangeWork) {
	partitions := v.Ring.NewSet(work.Partitions...).Without(r.store.Damage.Incomplete()) // these wait for their heal
	piece := Piece{Purpose: Needed, From: work.From, Partitions: partitions, AboveHorizon: !work.Whole}
	if rota.Hurries() && !work.Whole {
		piece.Purpose = afterHeal
	}
	if work.Partitions = partitions.List(); work.Partitions == nil {
		rota.Failed(run.Now(), work)
		return
	}
	result, err := r.Exchange(r.life.Context(), work.Peer, piece)
	if err != nil {
		r.failed(rota, work, err)
		return
	}
	if !work.Whole { // the node is not ready meanwhile, so only the scheduler paces this, and the rota adds no pause
		result.read = 0
	}
	settled := rota.Done(run.Now(), work, result.Covered(v, partitions).List(), result.Last, result.End, result.read)
	r.settleNeeds(v.Ring.NewSet(settled...))
}

func (r *Repair) failed(rota *replica.Rota, work replica.ExchangeWork, err error) {
	rota.Failed(run.Now(), work)
	r.life.Logger.Debug("kvstore: exchange", "peer", work.Peer, "err", err)
}

// hintsUnderWay reports whether hints are going to a member, or coming here from anywhere.
// They bring what a routine exchange would find.
func (r *Repair) hintsUnderWay(uid uint64) bool {
	return r.hints.Pending()[uid].Hints > 0 || run.Since(time.Unix(0, r.lastHint.Load())) < hintsOver
}
