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
	return n.upTo < cut && !slices.Contains(n.compared, uid) // strictly: a millisecond has many stamps
}

func (n *needs) init() {
	n.saving, n.healed, n.mu.byPartition = run.NewSemaphore(1), run.NewSignal(), map[int]need{}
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
	if !r.clockCompared() {
		return undated
	}
	return r.store.Clock.In(r.life.MaxClockOffset) // the fastest clock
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
		missing := func(uid uint64) bool { return !slices.Contains(n.compared, uid) }
		return !v.Held.Has(p) || v.Owned.Has(p) && !slices.ContainsFunc(r.others(v.Owners(p)), missing)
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
	switch v := q.Admit(err, n.To, n.Epoch, n.Stamp); {
	case v == nil:
	case len(n.Partitions) > ring.MaxPartitions, slices.ContainsFunc(n.Partitions, func(p uint32) bool { return p >= uint32(v.Ring.Partitions()) }):
		q.Answer(replica.Invalid)
	default:
		q.Answer(errs.Status(r.addNeeds(v.Ring.NewSet(n.Partitions...), q.Near())))
	}
}
