package archive

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/topology"
)

// Heartbeat is the time between the tails of an idle node.
const Heartbeat = 20 * time.Minute

// A History is what an archive has of one cluster.
type History struct {
	Cluster string
	Origin  Origin
	// Epoch is that of the newest placement.
	Epoch *topology.Epoch
	// Tails are in the order of their Through, like all lists of uploads.
	Tails []*Upload
	// Covered are the times that can be restored.
	Covered Spans

	coveredIfIdle     Spans     // Covered, if the nodes that were idle have stayed so
	parent            *History  // whose state it began with, if the archive still has that
	basesAndPatches   []*Upload // bases and patches
	placements        map[uint64]*topology.Epoch
	placementByEpoch  map[uint64]uint64       // the placement of each epoch that a tail has marked
	chains            map[uint64][]*tailChain // by UID, in order
	missingPlacements []missingPlacement
	classes           []*partitionClass
	classOf           []*partitionClass // by partition
	highestStamp      uint64            // of the stamps in tails and patches
	bootstrappedAt    int64             // when it was founded, or 0 if no tail tells
	holesUntil        int64             // the end of the last tail that MayHaveHoles, or 0
}

// appendMarkers adds those of the next tail, but for repetitions.
func appendMarkers(marks, next []Mark) []Mark {
	for _, m := range next {
		if len(marks) == 0 || m.Epoch > marks[len(marks)-1].Epoch {
			marks = append(marks, m)
		}
	}
	return marks
}

// A missingPlacement is a tail that refers to a missing placement until some time. That is no flaw if pruning has passed
// the time: a fold, or a late upload, brings the marks of pruned tails back.
type missingPlacement struct {
	*Flaw
	until, keep int64
}

// newHistory sorts the uploads of a cluster.
func newHistory(uploads []*Upload) *History {
	h := &History{Cluster: uploads[0].Cluster, placements: map[uint64]*topology.Epoch{}, placementByEpoch: map[uint64]uint64{}, chains: map[uint64][]*tailChain{}}
	for _, u := range uploads {
		if u.Kind != Placement || (h.Epoch != nil && h.Epoch.Ring.Partitions() != u.epoch.Ring.Partitions()) {
			continue
		}
		h.placements[u.Stream] = u.epoch
		if h.Epoch == nil || u.epoch.Number > h.Epoch.Number {
			h.Epoch = u.epoch
			h.Origin, _ = ParseOrigin(u.epoch.Origin) // decode has checked it
		}
	}
	for _, u := range uploads {
		switch {
		case u.Kind == Tail:
			h.addTail(u)
		case u.Kind == Base || u.Kind == Patch:
			h.basesAndPatches = append(h.basesAndPatches, u)
		}
		h.highestStamp = max(h.highestStamp, u.Highest)
	}
	return h
}

// markersWithPlacement gives those of a tail after the last one whose placement is missing, and notes that one.
func (h *History) markersWithPlacement(u *Upload) []Mark {
	for i, m := range slices.Backward(u.Marks) {
		if m.Epoch == 0 || h.placements[m.Placement] != nil {
			continue
		}
		rest := u.Marks[i+1:]
		until := u.Through
		if len(rest) > 0 {
			until = rest[0].Time
		}
		n := Name{Cluster: h.Cluster, Kind: Placement, Stream: m.Placement, Through: u.Through}
		defect := &Flaw{n, fmt.Sprintf("the object %s-placement-*-%016x-* is missing", n.Cluster, n.Stream), errs.Corrupt, true}
		h.missingPlacements = append(h.missingPlacements, missingPlacement{defect, until, u.Keep})
		return rest
	}
	return u.Marks
}

// addTail adds one to the chains of its node, as far as its placements are known.
func (h *History) addTail(u *Upload) {
	marks := h.markersWithPlacement(u)
	if len(marks) == 0 || h.Epoch == nil {
		return
	}
	h.Tails = append(h.Tails, u)
	if u.MayHaveHoles() {
		h.holesUntil = u.Through
	}
	i := slices.IndexFunc(h.chains[u.UID], func(c *tailChain) bool { return c.last.Stream == u.Stream && c.last.Through >= u.From })
	if i < 0 || len(marks) < len(u.Marks) {
		i = len(h.chains[u.UID])
		h.chains[u.UID] = append(h.chains[u.UID], &tailChain{first: u})
	}
	c := h.chains[u.UID][i]
	c.last, c.markers = u, appendMarkers(c.markers, marks)
	for _, m := range marks {
		if m.Epoch > 0 {
			h.placementByEpoch[m.Epoch] = m.Placement
		}
		if m.Epoch > 0 && m.Placement == 1 && c.markers[0].Epoch == 0 {
			h.bootstrappedAt = min(cmp.Or(h.bootstrappedAt, never), m.Time)
		}
	}
}

// computeCoverage sets the classes and the times that are covered.
func (h *History) computeCoverage() {
	placements := slices.Compact(slices.Sorted(maps.Values(h.placementByEpoch)))
	bySignature := map[uint64]*partitionClass{}
	h.Covered, h.coveredIfIdle = spanBetween(1, never), spanBetween(1, never)
	for p := range h.Epoch.Ring.Partitions() {
		signature := h.partitionSignature(p, placements)
		c := bySignature[signature]
		if c == nil {
			c = h.newClass(p, placements)
			bySignature[signature], h.classes = c, append(h.classes, c)
			h.Covered, h.coveredIfIdle = intersection(h.Covered, c.covered), intersection(h.coveredIfIdle, c.coveredIfIdle)
		}
		h.classOf = append(h.classOf, c)
	}
	if invariants.Enabled {
		h.checkCoverage(placements)
	}
}

// partitionSignature is a hash of all that the coverage of a partition depends on.
func (h *History) partitionSignature(p int, placements []uint64) (sum uint64) {
	for _, number := range placements {
		e := h.placements[number]
		sum = run.Mix(sum ^ e.Ring.Changed(p))
		for _, owners := range [][]int32{e.Ring.Owners(p), e.Target().Owners(p)} {
			for _, i := range owners {
				sum += run.Mix(e.Members[i].UID) // their order does not matter
			}
			sum = run.Mix(sum)
		}
	}
	for _, u := range h.basesAndPatches {
		if x := u.extentOf(p); x != nil {
			sum = run.Mix(run.Mix(sum^u.Random) ^ x.Horizon)
			if x.Bridges {
				sum++
			}
		}
	}
	return sum
}

// findMissingUploads names the uploads that others refer to, and that pruning cannot have deleted by the time now.
func (h *History) findMissingUploads(now int64) (defects []*Flaw) {
	prunable := int64(never)
	for _, c := range h.classes {
		var highest uint64
		for _, b := range c.bases {
			highest = max(highest, b.horizon)
		}
		prunable = min(prunable, Millis(highest))
	}
	for _, u := range h.missingPlacements {
		if h.classes == nil || u.until >= min(prunable, now-u.keep) {
			defects = append(defects, u.Flaw)
		}
	}
	for uid, chains := range h.chains {
		for i, c := range chains {
			n := c.first.Name
			n.From, n.Through = c.first.Began, c.first.From
			prunedUntil := prunable
			if i > 0 { // Pruning takes the oldest tails first, but a late fold brings some of them back.
				n.From = max(n.From, chains[i-1].last.Through)
				prunedUntil = min(prunable, now-chains[i-1].last.Keep)
			}
			if n.From < n.Through && n.Through >= prunedUntil {
				defects = append(defects, &Flaw{n, fmt.Sprintf("the objects %s-tail-*-%016x-* with the writes of node %s from %s to %s are missing",
					n.Cluster, uid, h.nodeID(uid), Format(n.From), Format(n.Through)), errs.Corrupt, true})
			}
		}
		scanned := chains[len(chains)-1].last.Scanned
		if scanned > h.Covered.Last() && !slices.ContainsFunc(h.basesAndPatches, func(u *Upload) bool { return u.UID == uid && u.Through == scanned }) {
			n := Name{Cluster: h.Cluster, Kind: Base, UID: uid, Through: scanned}
			defects = append(defects, &Flaw{n, fmt.Sprintf("the object with the data that node %s had at %s is missing", h.nodeID(uid), Format(scanned)), errs.Corrupt, true})
		}
	}
	return defects
}

// LeadsTo reports whether an epoch can have come from all placements of the history.
func (h *History) LeadsTo(e *topology.Epoch) bool {
	owners := func(e *topology.Epoch, p int) (sum uint64) {
		for _, i := range e.Ring.Owners(p) {
			sum += run.Mix(e.Members[i].UID)
		}
		return sum
	}
	for _, before := range h.placements {
		for p := range min(before.Ring.Partitions(), e.Ring.Partitions()) {
			then := before.Ring.Changed(p)
			now := e.Ring.Changed(p)
			if then > now || (then == now && owners(before, p) != owners(e, p)) {
				return false
			}
		}
	}
	return true
}

func (h *History) nodeID(uid uint64) string {
	for _, e := range h.placements {
		if i := slices.IndexFunc(e.Members, func(m topology.Member) bool { return m.UID == uid }); i >= 0 {
			return e.Members[i].ID
		}
	}
	return fmt.Sprintf("%016x", uid)
}

// endTime is the latest time that any node has archived.
func (h *History) endTime() int64 { return h.Tails[len(h.Tails)-1].Through }

// LastChange is the latest time at which a chain began, a node entered an epoch, or a base or patch ended. From
// then on a time is covered if the tails of enough owners that count have reached it.
func (h *History) LastChange() (last int64) {
	for _, chains := range h.chains {
		for _, c := range chains {
			last = max(last, c.markers[len(c.markers)-1].Time)
		}
	}
	for _, u := range h.basesAndPatches {
		last = max(last, u.Through)
	}
	return last
}

// LastTail is the newest one of a node, or nil.
func (h *History) LastTail(uid uint64) *Upload {
	for _, u := range slices.Backward(h.Tails) {
		if u.UID == uid {
			return u
		}
	}
	return nil
}
