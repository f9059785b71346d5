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
	// catchUpInterval is the time between two routine exchanges of one node, whatever the number of its partners.
	catchUpInterval = 5 * time.Second
	// hintQuietPeriod is the time without hints after which no more are expected.
	hintQuietPeriod = time.Second
	// maxPostponements is how often in a row a routine exchange with one partner waits for hints.
	maxPostponements = 12
)

// A peerState is what catchUpLoop keeps of another owner.
type peerState struct {
	uid uint64
	// The partitions in need have a pass of their own, since the node is not ready until that is over.
	requested, routine exchangePass
	deletes            deletePass
	// harmless are the offsets of sums after which an exchange has found the records equal. While one stays
	// the same, both sides have logged the same since.
	harmless      checksumOffsets
	lastRoutineAt time.Time // its last routine turn
	postponements int
}

// catchUpLoop exchanges what lies above the horizon. In each turn it takes the partitions in need, with
// all their owners, and then those whose sums differ from one partner's.
func (r *Repair) catchUpLoop() {
	all := map[uint64]*peerState{}
	for turn := run.Now().Add(catchUpInterval + r.store.Self.Jitter()); !r.life.Stopped(); {
		purpose := r.awaitNextCatchUp(turn)
		turn = run.Now().Add(catchUpInterval)
		v := r.cluster.View()
		if v == nil || r.store.Loading.Pending() != nil || r.life.Stopped() {
			continue
		}
		// What was known of the partners before a heal is void.
		maps.DeleteFunc(all, func(uid uint64, _ *peerState) bool { return v.Shared(uid) == nil || purpose == afterRecovery })
		r.removeFinishedRequests()
		var next *peerState
		for _, uid := range r.exchangePeers(v) {
			if all[uid] == nil {
				all[uid] = &peerState{uid: uid, harmless: checksumOffsets{}}
			}
			r.exchangeDeletes(v, all[uid])
			r.exchangeRequested(all[uid], purpose)
			if next == nil || all[uid].lastRoutineAt.Before(next.lastRoutineAt) {
				next = all[uid]
			}
		}
		if next != nil {
			r.exchangeUnequal(r.cluster.View(), next)
		}
	}
}

// awaitNextCatchUp waits for the next turn, and gives the purpose of its exchanges for needs. After a heal the
// turn comes as soon as a cut covers these, since the node is not healthy until they are settled.
func (r *Repair) awaitNextCatchUp(turn time.Time) Purpose {
	for !r.cluster.ClockCompared() && r.life.Pause(viewRetryDelay) {
		// No exchange can begin before that.
	}
	r.requests.resolveUnknownStamps(r.writeStampUpperBound())
	_, err := run.Wait(r.life.Context(), turn, r.requests.recovered)
	if err != nil {
		return Needed
	}
	r.life.Pause(min(r.requests.timeUntilAllDue(r.currentCutoff()), 2*r.life.MaxClockOffset+cutoffMargin) + 10*time.Millisecond)
	return afterRecovery
}

// exchangeRequested exchanges the partitions in need with a partner, until that is done or fails.
func (r *Repair) exchangeRequested(peer *peerState, purpose Purpose) {
	x := &peer.requested
	if x.isDone() {
		cutoff := r.currentCutoff()
		due := r.selectRequestedPartitions(func(_ int, n repairRequest) bool { return n.needsExchangeWith(peer.uid, cutoff) })
		*x = exchangePass{remaining: Piece{Purpose: purpose, Partitions: due, AboveHorizon: true, forRepairRequests: true}, cutoff: cutoff}
	}
	for x.isReady() {
		r.requests.markExchanged(r.exchangeNextChunk(x, peer.uid), peer.uid, x.cutoff)
		r.removeFinishedRequests()
	}
}

// exchangeUnequal exchanges the partitions whose sums differ from a partner's, for about one turn.
func (r *Repair) exchangeUnequal(v *cluster.View, peer *peerState) {
	peer.lastRoutineAt = run.Now()
	if r.hintsInTransit(peer.uid) && peer.postponements < maxPostponements {
		peer.postponements++
		return
	}
	x := &peer.routine
	x.remaining.Purpose = Routine
	x.remaining.AboveHorizon = true
	if x.isDone() {
		x.remaining.From = 0
	}
	// The sums are asked for in each turn, since a round may have made the rest of the pass needless. No
	// slot of them reaches beyond the cut.
	first := v.Ring.Partition(x.remaining.From)
	ahead := v.Ring.Select(func(p int) bool { return p >= first }).Intersect(v.Shared(peer.uid)).Without(r.store.Damage.Incomplete())
	unequal, found := r.findUnequalPartitions(v, peer.uid, ahead, r.currentCutoff()-r.store.Sums.Width(), peer.harmless)
	x.remaining.Partitions, x.differed = unequal, v.Ring.NewSet()
	if x.remaining.From > 0 {
		delete(found, first) // The beginning of this partition was compared before these sums were taken.
	}
	if x.isDone() {
		r.Counts.Exchanges.Add(1)
	}
	for began := run.Now(); x.isReady() && run.Since(began) < catchUpInterval; {
		finished := r.exchangeNextChunk(x, peer.uid)
		for p := range finished.Without(x.differed).All() {
			if offset, ok := found[p]; ok {
				peer.harmless[p] = offset
			}
		}
	}
	if x.isDone() {
		peer.postponements = 0
	}
}

// hintsInTransit reports whether hints are going to a member, or coming here from anywhere.
// They bring what a routine exchange would find.
func (r *Repair) hintsInTransit(uid uint64) bool {
	return r.hints.Pending()[uid].Hints > 0 || run.Since(time.Unix(0, r.lastHint.Load())) < hintQuietPeriod
}

const (
	// passRetryDelay is how long a pass waits after a failure.
	passRetryDelay = 10 * time.Second
	// recordsPerSecond bounds what the passes read that nobody waits for, so that an idle node stays idle.
	recordsPerSecond = 50_000
)

// A exchangePass exchanges some partitions with one owner, piece by piece in the order of their tokens. After a
// failure it goes on where it was. The zero pass is over.
type exchangePass struct {
	remaining Piece
	cutoff    uint64    // of its beginning; each piece has this one or a later one
	differed  ring.Set  // so far
	notBefore time.Time // it does not go on before
}

func (x *exchangePass) isDone() bool { return x.remaining.Partitions.Len() == 0 }

// isReady reports whether the next piece may be exchanged now.
func (x *exchangePass) isReady() bool { return !x.isDone() && !run.Now().Before(x.notBefore) }

// exchangeNextChunk exchanges the next piece of a pass with the member uid, and gives the partitions that it has
// finished. Those that the two no longer share, or that have to heal first, leave the pass unfinished.
func (r *Repair) exchangeNextChunk(x *exchangePass, uid uint64) (finished ring.Set) {
	v := r.cluster.View()
	shared := v.Shared(uid).Without(r.store.Damage.Incomplete())
	x.remaining.Partitions = x.remaining.Partitions.Intersect(shared)
	if x.isDone() {
		return nil
	}
	chunk := x.remaining
	if chunk.Purpose == Routine && !skipsSharedPartition(v, chunk, shared) {
		chunk.Partitions = nil // If none is named, the other side leaves out what it has lost, and does not refuse.
	}
	result, err := r.Exchange(r.life.Context(), uid, chunk)
	if err != nil {
		r.life.Logger.Debug("kvstore: exchange", "peer", uid, "err", err)
		x.notBefore = run.Now().Add(passRetryDelay)
		return nil
	}
	finished = result.Covered(v, x.remaining.Partitions)
	x.remaining.Partitions = x.remaining.Partitions.Without(finished)
	x.remaining.From = result.End + 1
	x.differed = result.differed.Union(x.differed)
	nobodyWaits := chunk.Purpose == Routine || !chunk.AboveHorizon
	if nobodyWaits {
		r.life.Pause(time.Duration(result.read) * time.Second / recordsPerSecond)
	}
	return finished
}

// skipsSharedPartition reports whether a piece leaves out one of the shared partitions that lie ahead of it.
func skipsSharedPartition(v *cluster.View, chunk Piece, shared ring.Set) bool {
	skipped := shared.Without(chunk.Partitions).List()
	return skipped != nil && int(skipped[len(skipped)-1]) >= v.Ring.Partition(chunk.From)
}

// exchangePeers are the UIDs of the live members with which this node can exchange, ascending.
func (r *Repair) exchangePeers(v *cluster.View) (uids []uint64) {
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

// repairRequests are the partitions that this node is known to have missed writes of. They are durable
// until they have been exchanged with all other owners.
type repairRequests struct {
	saving    run.Semaphore // held across the sync
	recovered run.Signal    // set when all that was lost is back
	debt      pace.Debt     // set under mu
	mu        struct {
		sync.Mutex
		byPartition map[int]repairRequest
	}
}

// A repairRequest waits until the cut of an exchange covers the writes that were missed. An earlier
// exchange would leave out those very writes.
type repairRequest struct {
	upTo     uint64   // at or above the stamps that were missed
	compared []uint64 // the UIDs of the owners with which an exchange has covered them
	// behindLocalOwners says that other owners in this data centre may have what was missed, and were not all compared with.
	behindLocalOwners bool
}

// unknownStamp is the upTo of a need that was noted before the clocks were compared. No cut covers it.
const unknownStamp = math.MaxUint64

// needsExchangeWith reports whether an exchange with an owner, as of a cut, is of use to the need.
func (n repairRequest) needsExchangeWith(uid, cutoff uint64) bool {
	covered := n.upTo < cutoff // An equal cut is not enough, since a millisecond has many stamps.
	return covered && !slices.Contains(n.compared, uid)
}

func (rs *repairRequests) init() {
	rs.saving = run.NewSemaphore(1)
	rs.recovered = run.NewSignal()
	rs.mu.byPartition = map[int]repairRequest{}
}

// add adds a need for writes that are stamped at or below upTo.
func (rs *repairRequests) add(p int, upTo uint64, near bool) {
	if !defences.NeedCut {
		upTo = 0
	}
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.mu.byPartition[p] = repairRequest{upTo: upTo, behindLocalOwners: near || rs.mu.byPartition[p].behindLocalOwners}
	rs.debt.Set(run.Now(), true)
}

// resolveUnknownStamps gives the needs that are undated a stamp.
func (rs *repairRequests) resolveUnknownStamps(upTo uint64) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for p, old := range rs.mu.byPartition {
		if old.upTo == unknownStamp {
			rs.mu.byPartition[p] = repairRequest{upTo: upTo, behindLocalOwners: old.behindLocalOwners}
		}
	}
}

// markExchanged notes that partitions have been exchanged with an owner, as of a cut.
func (rs *repairRequests) markExchanged(partitions ring.Set, uid, cutoff uint64) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for p, old := range rs.mu.byPartition {
		if partitions.Has(p) && old.needsExchangeWith(uid, cutoff) {
			rs.mu.byPartition[p] = repairRequest{old.upTo, append(old.compared, uid), old.behindLocalOwners}
		}
	}
}

// timeUntilAllDue is how far a cut has to move on to cover all needs.
func (rs *repairRequests) timeUntilAllDue(cutoff uint64) time.Duration {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	last := cutoff
	for _, need := range rs.mu.byPartition {
		last = max(last, need.upTo)
	}
	return vclock.StampTime(last).Sub(vclock.StampTime(cutoff))
}

// Needs are the partitions that this node has to exchange.
func (r *Repair) Needs() ring.Set {
	return r.selectRequestedPartitions(func(int, repairRequest) bool { return true })
}

// NearNeeds are those of them in which it may be behind its own data centre. What a whole centre has missed
// makes no node of it worse than the others.
func (r *Repair) NearNeeds() ring.Set {
	return r.selectRequestedPartitions(func(_ int, n repairRequest) bool { return n.behindLocalOwners })
}

// hasRepairWithRemotePeer reports whether this node has needs to exchange with a member of another data centre. A routine
// exchange of that member would then send the same records over the link once more.
func (r *Repair) hasRepairWithRemotePeer(v *cluster.View, uid uint64) bool {
	n := v.Reach(uid)
	due := func(p int, n repairRequest) bool { return v.Shared(uid).Has(p) && !slices.Contains(n.compared, uid) }
	return n != nil && !n.Near && r.selectRequestedPartitions(due).Len() > 0
}

// markLocallyCaughtUp clears near in the needs that have been exchanged with all other owners in this data centre.
func (rs *repairRequests) markLocallyCaughtUp(v *cluster.View) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for p, old := range rs.mu.byPartition {
		missing := func(i int32) bool {
			return i != v.Self && v.Nodes[i].Near && !slices.Contains(old.compared, v.Nodes[i].UID)
		}
		if old.behindLocalOwners && v.Owned.Has(p) && !slices.ContainsFunc(v.Ring.Owners(p), missing) {
			rs.mu.byPartition[p] = repairRequest{old.upTo, old.compared, false}
		}
	}
}

func (r *Repair) selectRequestedPartitions(keep func(int, repairRequest) bool) ring.Set {
	place := r.store.Place()
	if place == nil {
		return nil
	}
	r.requests.mu.Lock()
	defer r.requests.mu.Unlock()
	return place.Ring.Select(func(p int) bool {
		n, ok := r.requests.mu.byPartition[p]
		return ok && keep(p, n)
	})
}

func repairRequestKey(p int) string { return fmt.Sprintf("%s%05d", store.KeyExchange, p) }

func (r *Repair) loadRepairRequests() {
	r.requests.init()
	for _, digits := range r.store.Keys.Under(store.KeyExchange) {
		if p, err := strconv.ParseUint(digits, 10, 16); err == nil {
			r.requests.add(int(p), unknownStamp, true)
		}
	}
}

// writeStampUpperBound is at or above the stamps of all writes so far, or undated.
func (r *Repair) writeStampUpperBound() uint64 {
	if !r.cluster.ClockCompared() {
		return unknownStamp
	}
	return r.store.Clock.In(r.life.MaxClockOffset) // This is what the fastest clock may show.
}

// addRepairRequests notes needs, durably.
func (r *Repair) addRepairRequests(partitions ring.Set, near bool) error {
	r.requests.saving.Lock()
	defer r.requests.saving.Unlock()
	var settings []store.Setting
	for p := range partitions.Without(r.Needs()).All() {
		settings = append(settings, store.Number(repairRequestKey(p), r.store.Place().Number))
	}
	if settings != nil {
		if err := r.store.Keys.Set(settings...); err != nil {
			return err
		}
	}
	upTo := r.writeStampUpperBound()
	for p := range partitions.All() {
		r.requests.add(p, upTo, near)
	}
	return nil
}

// removeFinishedRequests removes the needs that have been exchanged with all other owners, and those of partitions that
// this node has given up. That of a partition which it is gaining waits until the move has ended.
func (r *Repair) removeFinishedRequests() {
	r.requests.saving.Lock()
	defer r.requests.saving.Unlock()
	v := r.cluster.View()
	r.requests.markLocallyCaughtUp(v)
	partitions := r.selectRequestedPartitions(func(p int, n repairRequest) bool {
		if !v.Held.Has(p) {
			return true
		}
		uncompared := func(uid uint64) bool { return !slices.Contains(n.compared, uid) }
		return v.Owned.Has(p) && !slices.ContainsFunc(r.otherOwners(v.Owners(p)), uncompared)
	})
	var keys []string
	for p := range partitions.All() {
		keys = append(keys, repairRequestKey(p))
	}
	if keys == nil {
		return
	}
	if err := r.store.Keys.Remove(keys...); err != nil {
		r.life.Logger.Warn("kvstore: partitions that were exchanged are exchanged again", "err", err)
		return
	}
	r.requests.mu.Lock()
	defer r.requests.mu.Unlock()
	maps.DeleteFunc(r.requests.mu.byPartition, func(p int, _ repairRequest) bool { return partitions.Has(p) })
	r.requests.debt.Set(run.Now(), len(r.requests.mu.byPartition) > 0)
}

// serveRepairRequests takes the marks that another node has kept for this one.
func (r *Repair) serveRepairRequests(q cluster.Request) {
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
	q.Answer(errs.Status(r.addRepairRequests(v.Ring.NewSet(n.Partitions...), q.Near())))
}
