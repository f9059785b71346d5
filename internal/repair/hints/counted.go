package hints

import (
	"bytes"
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// CloseUpTo raises the closed timestamp to a stamp, or as far as the counted hints here allow,
// durably, and gives it. If the deadline passes first it fails with Overloaded.
func (h *Hints) CloseUpTo(to uint64, deadline time.Time) (uint64, error) {
	return h.runInLoop(deadline, func() (uint64, error) { return h.closeUpTo(to) })
}

// isClosed reports whether a counted hint comes too late. A closed timestamp that was lost may have been as high as the
// time, until the heal sets a new one.
func (h *Hints) isClosed(stamp uint64) bool {
	return stamp <= h.closedStamp || h.store.Damage.KeysLost()
}

// KeepsCounted reports whether there may be counted hints here.
func (h *Hints) KeepsCounted(deadline time.Time) bool {
	lowest, err := h.runInLoop(deadline, h.lowestSloppyStamp)
	return err != nil || lowest != math.MaxUint64
}

// lowestSloppyStamp is the least sloppyStamp of all hints.
func (h *Hints) lowestSloppyStamp() (uint64, error) {
	if h.minSloppyIsStale {
		lowest := uint64(math.MaxUint64)
		for e, err := range h.store.ScanOutbox {
			if err != nil {
				return 0, err
			}
			if hint, err := replica.DecodeHint(e.Key, e.Value); err == nil {
				lowest = min(lowest, sloppyStamp(&hint))
			}
		}
		h.minSloppyStamp = lowest
		h.minSloppyIsStale = false
	}
	return h.minSloppyStamp, nil
}

func (h *Hints) closeUpTo(to uint64) (uint64, error) {
	lowest, err := h.lowestSloppyStamp()
	if err != nil {
		return 0, err
	}
	limit := lowest - 1
	saved, _ := h.store.Keys.Number(store.KeyHintsClosed)
	to = max(min(to, limit), h.closedStamp)
	if to > saved {
		if err := h.store.Keys.Set(store.Number(store.KeyHintsClosed, to)); err != nil {
			return 0, err
		}
		h.closedStamp = to
	}
	return min(h.closedStamp, limit), nil
}

// sloppyStamp is the stamp that a hint keeps the closed timestamp below: the greatest one there is,
// unless the hint is counted.
func sloppyStamp(hint *replica.Hint) uint64 {
	if !hint.Counted {
		return math.MaxUint64
	}
	stamp, _ := store.LowestStamp(&hint.KeyRecord) // The record was checked when it came in.
	return stamp
}

// A counted hint may be the only copy of a write, and its owner may have handed the partition
// over without it. So when the owners change it becomes a hint for each old and new one. Other
// hints are of writes that owners have, and which moved with the rest (rule: hints-follow).

const (
	// readdressBytes bounds the hints that are readdressed with one sync.
	readdressBytes = 64 << 10
	// readdressRetryDelay is the pause after a failure.
	readdressRetryDelay = time.Second
)

// needsReaddressing reports whether a hint is counted and its key's owners have changed since.
func needsReaddressing(place *store.Place, hint *replica.Hint) bool {
	if !hint.Counted || !place.Movable() {
		return false
	}
	ownersChanged := hint.Epoch < place.Ring.Changed(place.Partition(hint.Key))
	return ownersChanged && defences.Readdress
}

// readdress deals with outdated hints, and deletes what is kept for nodes that are no members.
func (h *Hints) readdress() {
	v := h.cluster.View()
	isMember := v != nil && v.Self >= 0
	if !isMember || !v.Movable() || run.Now().Before(h.readdressAfter) {
		return
	}
	gone := func(uid uint64) bool { return v.Node(v.Successor(uid)) == nil }
	hasCounted := h.minSloppyStamp != math.MaxUint64
	mayBeOutdated := hasCounted && h.addressedFor != v.Number
	if !mayBeOutdated && !slices.ContainsFunc(h.handoff.Targets(), gone) {
		return
	}
	h.addressedFor = v.Number
	hintsErr := h.readdressAll(v, gone)
	marksErr := h.dropDirtyMarks(gone)
	if hintsErr != nil || marksErr != nil {
		h.addressedFor, h.readdressAfter = 0, run.Now().Add(readdressRetryDelay)
	}
	for _, owner := range slices.Sorted(maps.Keys(h.cursors)) {
		h.closeCursor(owner)
	}
}

// readdressAll replaces the hints that are outdated, or for a node that is gone. It goes on after a group has failed.
func (h *Hints) readdressAll(v *cluster.View, gone func(uint64) bool) (failed error) {
	var keys [][]byte
	var size int64
	for e, err := range h.store.ScanOutbox {
		if err != nil || h.life.Stopped() {
			return cmp.Or(err, errs.Closed)
		}
		if hint, err := replica.DecodeHint(e.Key, e.Value); err == nil && (gone(hint.Target) || needsReaddressing(v.Place, &hint)) {
			keys = append(keys, bytes.Clone(e.Key))
			size = size + e.Size()
		}
		if size >= readdressBytes {
			failed = cmp.Or(h.readdressBatch(v, keys), failed)
			keys = nil
			size = 0
		}
	}
	return cmp.Or(h.readdressBatch(v, keys), failed)
}

// readdressBatch deletes hints and, in the same group of the log, keeps the outdated ones among them for
// all who hold their keys now. What this node holds itself it stores first.
func (h *Hints) readdressBatch(v *cluster.View, keys [][]byte) (err error) {
	g := outboxBatch{index: map[string]int{}, readdressed: true}
	own := store.Write{Epoch: v.Number, Source: replica.Counted}
	var copies []replica.Hint
	for _, key := range keys {
		e, failed := h.store.ReadOutbox(key)
		hint, bad := replica.DecodeHint(e.Key, e.Value)
		err = cmp.Or(err, failed)
		if !e.Present || bad != nil {
			continue
		}
		g.put(store.Entry{Key: key, Version: e.Version})
		h.handoff.Kept(hint.Target, -1, -e.Size())
		g.deltas = append(g.deltas, backlogDelta{hint.Target, -1, -e.Size()})
		if !needsReaddressing(v.Place, &hint) {
			continue // The hint is for a node that is gone, and the owners have its write.
		}
		for _, i := range v.Holders(v.Partition(hint.Key)) {
			if i == v.Self {
				own.Records = append(own.Records, hint.KeyRecord)
			} else {
				copies = append(copies, replica.Hint{Target: v.Members[i].UID, Epoch: v.Number, Counted: true, KeyRecord: hint.KeyRecord})
			}
		}
	}
	for i := range copies {
		err = cmp.Or(err, errs.FromStatus(h.addToBatch(&g, &copies[i])))
	}
	if err == nil && own.Records != nil {
		err = h.applyLocally(&own)
	}
	if err == nil {
		err = h.store.WriteOutbox(g.entries)
	}
	h.minSloppyIsStale = true
	if err != nil {
		h.subtractFromBacklogs(g.deltas)
	}
	return err
}

// applyLocally delivers hints to this node. As from any owner, Behind is a final answer.
func (h *Hints) applyLocally(w *store.Write) error {
	err := h.store.TakeAndWait(w)
	open := func(a replica.ManyAnswer) bool { return a.Status != replica.OK && a.Status != replica.Behind }
	if err == errs.Behind && !slices.ContainsFunc(w.Answers, open) {
		return nil
	}
	return err
}

func (h *Hints) dropDirtyMarks(gone func(uint64) bool) error {
	marks := slices.DeleteFunc(sortedMarks(h.marks), func(m replica.Mark) bool { return !gone(m.Target) })
	var deletes []store.Entry
	for _, m := range marks {
		deletes = append(deletes, h.markEntry(m, false))
	}
	if err := h.store.WriteOutbox(deletes); err != nil {
		return err
	}
	for _, m := range marks {
		delete(h.marks, m)
		h.handoff.Marked(m.Target, -1)
	}
	return nil
}
