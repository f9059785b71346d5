package hints

import (
	"slices"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// After a link was down, each owner behind it is owed the same writes. So hints go to one owner of a far data centre
// at a time, and name the others there for which this node keeps the same record. That owner passes them on, and
// brings their answers back. A hint is still deleted only on the word of its own owner (rule: hint-until-held).
// An owner with a slow log has no part in this, or it would set the pace for all.

// linkIsTaken reports whether hints are going to another member of the far data centre that n is in.
func (h *Hints) linkIsTaken(owner uint64, n *cluster.Node) bool {
	if n.Near || n.Degraded || h.walking(owner) {
		return false
	}
	for uid := range h.flights {
		if other := h.reach(uid); other != nil && !other.Degraded && other.SharesLink(n) && h.walking(uid) {
			return true
		}
	}
	return false
}

// walking reports whether a walk over an owner's hints has begun, and is not answered to its end.
func (h *Hints) walking(owner uint64) bool {
	return h.cursors[owner] != nil || h.flights[owner] != nil && h.flights[owner].messages > 0
}

// share finds the hints of other owners that can travel with the batch of d. It adds a delivery to d for each of
// those owners, and gives their shares in the same order.
func (h *Hints) share(d *delivery, to *cluster.Node, q *replica.Batch) (shares []replica.BatchShare) {
	if to.Near || to.Degraded || !to.SparesLinks() || q.Counted {
		return nil
	}
	v, unreached := h.cluster.View(), h.flightTo(d.owner).unreached
	for i, r := range q.Records {
		for _, member := range v.Holders(v.Partition(r.Key)) {
			n := &v.Nodes[member]
			if n.Centre != to.Centre || n.UID == to.UID || n.Degraded || slices.Contains(unreached, n.UID) {
				continue
			}
			twin, kept := h.twinOf(r, n.UID)
			if !kept {
				continue
			}
			at := slices.IndexFunc(shares, func(s replica.BatchShare) bool { return s.To == n.UID })
			if at < 0 {
				at, shares, d.shared = len(shares), append(shares, replica.BatchShare{To: n.UID}), append(d.shared, &delivery{owner: n.UID})
			}
			shares[at].Add(i)
			d.shared[at].hints = append(d.shared[at].hints, twin)
		}
	}
	return shares
}

// twinOf gives the key and version of an owner's hint, if that has just the record r.
func (h *Hints) twinOf(r replica.KeyRecord, owner uint64) (twin store.Entry, kept bool) {
	e, _ := h.store.ReadOutbox((&replica.Hint{Target: owner, KeyRecord: r}).StoreKey()) // not present after an error
	hint, err := replica.DecodeHint(e.Key, e.Value)
	return store.Entry{Key: e.Key, Version: e.Version}, e.Present && err == nil && !hint.Counted && hint.Same(r.Record)
}

// records is how many hints d has, with those that it shares.
func (d *delivery) records() int {
	n := len(d.hints)
	for _, s := range d.shared {
		n += len(s.hints)
	}
	return n
}

// confirmShared gives the entries that delete the shared hints which their owners have confirmed, and what
// that takes off their backlogs. An owner that has failed gets no more in this walk, since it may hang.
func (h *Hints) confirmShared(d *delivery, statuses []replica.Status) (deletes []store.Entry, counts []count) {
	for _, s := range d.shared {
		done, size, retry := h.confirmed(s, statuses)
		deletes, counts, statuses = append(deletes, done...), append(counts, count{s.owner, len(done), size}), statuses[len(s.hints):]
		if f := h.flightTo(d.owner); retry {
			f.unreached = append(f.unreached, s.owner)
		}
	}
	return deletes, counts
}
