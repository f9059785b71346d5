package repair

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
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
	room            roomPass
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
		// What was known of the partners before a heal is void.
		maps.DeleteFunc(all, func(uid uint64, _ *partner) bool { return v.Shared(uid) == nil || purpose == afterHeal })
		r.settleNeeds()
		var next *partner
		for _, uid := range r.partners(v) {
			if all[uid] == nil {
				all[uid] = &partner{uid: uid, harmless: offsets{}}
			}
			r.exchangeDeletes(v, all[uid])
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
	for !r.cluster.ClockCompared() && r.life.Pause(viewRetry) {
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
		*x = pass{left: Piece{Purpose: purpose, Partitions: due, AboveHorizon: true, forNeeds: true}, cut: cut}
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
	x.left.Purpose = Routine
	x.left.AboveHorizon = true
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
		delete(found, first) // The beginning of this partition was compared before these sums were taken.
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

const (
	// retryPass is how long a pass waits after a failure.
	retryPass = 10 * time.Second
	// recordsPerSecond bounds what the passes read that nobody waits for, so that an idle node stays idle.
	recordsPerSecond = 50_000
)

// A pass exchanges some partitions with one owner, piece by piece in the order of their tokens. After a
// failure it goes on where it was. The zero pass is over.
type pass struct {
	left     Piece
	cut      uint64    // of its beginning; each piece has this one or a later one
	differed ring.Set  // so far
	after    time.Time // it does not go on before
}

func (x *pass) over() bool { return x.left.Partitions.Len() == 0 }

// ready reports whether the next piece may be exchanged now.
func (x *pass) ready() bool { return !x.over() && !run.Now().Before(x.after) }

// advance exchanges the next piece of a pass with the member uid, and gives the partitions that it has
// finished. Those that the two no longer share, or that have to heal first, leave the pass unfinished.
func (r *Repair) advance(x *pass, uid uint64) (finished ring.Set) {
	v := r.cluster.View()
	shared := v.Shared(uid).Without(r.store.Damage.Incomplete())
	x.left.Partitions = x.left.Partitions.Intersect(shared)
	if x.over() {
		return nil
	}
	piece := x.left
	if piece.Purpose == Routine && !skipsAny(v, piece, shared) {
		piece.Partitions = nil // If none is named, the other side leaves out what it has lost, and does not refuse.
	}
	result, err := r.Exchange(r.life.Context(), uid, piece)
	if err != nil {
		r.life.Logger.Debug("kvstore: exchange", "peer", uid, "err", err)
		x.after = run.Now().Add(retryPass)
		return nil
	}
	finished = result.Covered(v, x.left.Partitions)
	x.left.Partitions = x.left.Partitions.Without(finished)
	x.left.From = result.End + 1
	x.differed = result.differed.Union(x.differed)
	nobodyWaits := piece.Purpose == Routine || !piece.AboveHorizon
	if nobodyWaits {
		r.life.Pause(time.Duration(result.read) * time.Second / recordsPerSecond)
	}
	return finished
}

// skipsAny reports whether a piece leaves out one of the shared partitions that lie ahead of it.
func skipsAny(v *cluster.View, piece Piece, shared ring.Set) bool {
	skipped := shared.Without(piece.Partitions).List()
	return skipped != nil && int(skipped[len(skipped)-1]) >= v.Ring.Partition(piece.From)
}

// partners are the UIDs of the live members with which this node can exchange, ascending.
func (r *Repair) partners(v *cluster.View) (uids []uint64) {
	if v.Self < 0 || !r.cluster.TrustedHere() || !defences.Exchange {
		return nil
	}
	for i := range v.Nodes {
		n := &v.Nodes[i]
		reachable := !n.Local() && n.Up() && !n.OffLimits
		if reachable && v.Shared(n.UID) != nil {
			uids = append(uids, n.UID)
		}
	}
	slices.Sort(uids)
	return uids
}

// needs are the partitions that this node is known to have missed writes of. They are durable
// until they have been exchanged with all other owners.
type needs struct {
	saving run.Semaphore // held across the sync
	healed run.Signal    // set when all that was lost is back
	debt   pace.Debt     // set under mu
	mu     struct {
		sync.Mutex
		byPartition map[int]need
	}
}

// A need waits until the cut of an exchange covers the writes that were missed. An earlier
// exchange would leave out those very writes.
type need struct {
	upTo     uint64   // at or above the stamps that were missed
	compared []uint64 // the UIDs of the owners with which an exchange has covered them
	// near says that other owners in this data centre may have what was missed, and were not all compared with.
	near bool
}

// undated is the upTo of a need that was noted before the clocks were compared. No cut covers it.
const undated = math.MaxUint64

// dueWith reports whether an exchange with an owner, as of a cut, is of use to the need.
func (n need) dueWith(uid, cut uint64) bool {
	covered := n.upTo < cut // An equal cut is not enough, since a millisecond has many stamps.
	return covered && !slices.Contains(n.compared, uid)
}

func (n *needs) init() {
	n.saving = run.NewSemaphore(1)
	n.healed = run.NewSignal()
	n.mu.byPartition = map[int]need{}
}

// note adds a need for writes that are stamped at or below upTo.
func (n *needs) note(p int, upTo uint64, near bool) {
	if !defences.NeedCut {
		upTo = 0
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.byPartition[p] = need{upTo: upTo, near: near || n.mu.byPartition[p].near}
	n.debt.Set(run.Now(), true)
}

// date gives the needs that are undated a stamp.
func (n *needs) date(upTo uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for p, old := range n.mu.byPartition {
		if old.upTo == undated {
			n.mu.byPartition[p] = need{upTo: upTo, near: old.near}
		}
	}
}

// compared notes that partitions have been exchanged with an owner, as of a cut.
func (n *needs) compared(partitions ring.Set, uid, cut uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for p, old := range n.mu.byPartition {
		if partitions.Has(p) && old.dueWith(uid, cut) {
			n.mu.byPartition[p] = need{old.upTo, append(old.compared, uid), old.near}
		}
	}
}

// dueIn is how far a cut has to move on to cover all needs.
func (n *needs) dueIn(cut uint64) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	last := cut
	for _, need := range n.mu.byPartition {
		last = max(last, need.upTo)
	}
	return vclock.StampTime(last).Sub(vclock.StampTime(cut))
}

// Needs are the partitions that this node has to exchange.
func (r *Repair) Needs() ring.Set { return r.needsWhere(func(int, need) bool { return true }) }

// NearNeeds are those of them in which it may be behind its own data centre. What a whole centre has missed
// makes no node of it worse than the others.
func (r *Repair) NearNeeds() ring.Set {
	return r.needsWhere(func(_ int, n need) bool { return n.near })
}

// willExchange reports whether this node has needs to exchange with a member of another data centre. A routine
// exchange of that member would then send the same records over the link once more.
func (r *Repair) willExchange(v *cluster.View, uid uint64) bool {
	n := v.Reach(uid)
	due := func(p int, n need) bool { return v.Shared(uid).Has(p) && !slices.Contains(n.compared, uid) }
	return n != nil && !n.Near && r.needsWhere(due).Len() > 0
}

// settleNear clears near in the needs that have been exchanged with all other owners in this data centre.
func (n *needs) settleNear(v *cluster.View) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for p, old := range n.mu.byPartition {
		missing := func(i int32) bool {
			return i != v.Self && v.Nodes[i].Near && !slices.Contains(old.compared, v.Nodes[i].UID)
		}
		if old.near && v.Owned.Has(p) && !slices.ContainsFunc(v.Ring.Owners(p), missing) {
			n.mu.byPartition[p] = need{old.upTo, old.compared, false}
		}
	}
}

func (r *Repair) needsWhere(keep func(int, need) bool) ring.Set {
	place := r.store.Place()
	if place == nil {
		return nil
	}
	r.needs.mu.Lock()
	defer r.needs.mu.Unlock()
	return place.Ring.Select(func(p int) bool {
		n, ok := r.needs.mu.byPartition[p]
		return ok && keep(p, n)
	})
}

func needKey(p int) string { return fmt.Sprintf("%s%05d", store.KeyExchange, p) }

func (r *Repair) loadNeeds() {
	r.needs.init()
	for _, digits := range r.store.Keys.Under(store.KeyExchange) {
		if p, err := strconv.ParseUint(digits, 10, 16); err == nil {
			r.needs.note(int(p), undated, true)
		}
	}
}

// latestStamp is at or above the stamps of all writes so far, or undated.
func (r *Repair) latestStamp() uint64 {
	if !r.cluster.ClockCompared() {
		return undated
	}
	return r.store.Clock.In(r.life.MaxClockOffset) // This is what the fastest clock may show.
}

// addNeeds notes needs, durably.
func (r *Repair) addNeeds(partitions ring.Set, near bool) error {
	r.needs.saving.Lock()
	defer r.needs.saving.Unlock()
	var settings []store.Setting
	for p := range partitions.Without(r.Needs()).All() {
		settings = append(settings, store.Number(needKey(p), r.store.Place().Number))
	}
	if settings != nil {
		if err := r.store.Keys.Set(settings...); err != nil {
			return err
		}
	}
	upTo := r.latestStamp()
	for p := range partitions.All() {
		r.needs.note(p, upTo, near)
	}
	return nil
}

// settleNeeds removes the needs that have been exchanged with all other owners, and those of partitions that
// this node has given up. That of a partition which it is gaining waits until the move has ended.
func (r *Repair) settleNeeds() {
	r.needs.saving.Lock()
	defer r.needs.saving.Unlock()
	v := r.cluster.View()
	r.needs.settleNear(v)
	partitions := r.needsWhere(func(p int, n need) bool {
		if !v.Held.Has(p) {
			return true
		}
		uncompared := func(uid uint64) bool { return !slices.Contains(n.compared, uid) }
		return v.Owned.Has(p) && !slices.ContainsFunc(r.others(v.Owners(p)), uncompared)
	})
	var keys []string
	for p := range partitions.All() {
		keys = append(keys, needKey(p))
	}
	if keys == nil {
		return
	}
	if err := r.store.Keys.Remove(keys...); err != nil {
		r.life.Logger.Warn("kvstore: partitions that were exchanged are exchanged again", "err", err)
		return
	}
	r.needs.mu.Lock()
	defer r.needs.mu.Unlock()
	maps.DeleteFunc(r.needs.mu.byPartition, func(p int, _ need) bool { return partitions.Has(p) })
	r.needs.debt.Set(run.Now(), len(r.needs.mu.byPartition) > 0)
}

// serveNeeds takes the marks that another node has kept for this one.
func (r *Repair) serveNeeds(q cluster.Request) {
	n, err := replica.DecodeNeeds(q.Body)
	v := q.Admit(err, n.To, n.Epoch, n.Stamp)
	if v == nil {
		return
	}
	unknown := func(p uint32) bool { return p >= uint32(v.Ring.Partitions()) }
	if len(n.Partitions) > ring.MaxPartitions || slices.ContainsFunc(n.Partitions, unknown) {
		q.Answer(replica.Invalid)
		return
	}
	q.Answer(errs.Status(r.addNeeds(v.Ring.NewSet(n.Partitions...), q.Near())))
}
