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
	"example.com/kvstore/internal/topology"
)

// Heartbeat is the interval at which an idle node uploads an empty log segment.
const Heartbeat = 20 * time.Minute

// A History holds the uploads of one cluster and the times that can be restored from them.
type History struct {
	Cluster string
	Origin  RestorePoint
	// Epoch is the newest cluster topology in the archive.
	Epoch *topology.Epoch
	// LogSegments lists the cluster's log segments. Like all lists of uploads, it is sorted by end time (Through).
	LogSegments []*Upload
	// Covered holds the times that can be restored.
	Covered Spans

	// coveredIfIdle holds the times that can be restored, assuming that a node whose last upload declared it idle
	// has had no writes since.
	coveredIfIdle Spans
	// parent is the cluster that this cluster was restored from, or nil if the archive no longer contains the
	// restored state.
	parent *History
	// backups lists the base and incremental backups.
	backups    []*Upload
	placements map[uint64]*topology.Epoch
	// placementByEpoch maps each epoch in the archived log to the last epoch, up to then, that changed any
	// partition's owners. For example, if owners changed in epochs 3 and 7, then 5 maps to 3. Use the result to
	// look up the owners in placements.
	placementByEpoch map[uint64]uint64
	// chains holds each node's gapless runs of log segments, oldest first, by node UID.
	chains            map[uint64][]*logSegmentChain
	missingPlacements []missingTopologyUpload
	classes           []*partitionSetCoverage
	// classOf[p] is the element of classes that holds the restorable times of partition p.
	classOf []*partitionSetCoverage
	// highestStamp is the highest record timestamp that an upload's header reports.
	highestStamp uint64
	// bootstrappedAt is when the cluster was created, in Unix milliseconds, or 0 if no log segment shows it.
	bootstrappedAt int64
	// legacyLogEnd is the end time of the last log segment written by version 0.4.0, or 0. That version could leave
	// writes out of the archive.
	legacyLogEnd int64
}

// appendEpochMarkers joins the lists of membership epochs of two consecutive log segments, without repeating an
// epoch.
func appendEpochMarkers(marks, next []EpochMarker) []EpochMarker {
	for _, m := range next {
		if len(marks) == 0 || m.Epoch > marks[len(marks)-1].Epoch {
			marks = append(marks, m)
		}
	}
	return marks
}

// A missingTopologyUpload records that a log segment refers to a list of partition owners that is not in the
// bucket. The until field is the latest restore time that may need the list.
//
// The loss is harmless if that time lies before the retention period. For example, a slow upload may deliver an old
// segment after the list has been pruned.
type missingTopologyUpload struct {
	*BadObjectError
	until, keep int64
}

// newHistory builds the History of one cluster from its uploads. It does not compute the restorable times.
func newHistory(uploads []*Upload) *History {
	h := &History{
		Cluster:          uploads[0].Cluster,
		placements:       map[uint64]*topology.Epoch{},
		placementByEpoch: map[uint64]uint64{},
		chains:           map[uint64][]*logSegmentChain{},
	}
	for _, u := range uploads {
		if u.Kind != Placement || (h.Epoch != nil && h.Epoch.Ring.Partitions() != u.epoch.Ring.Partitions()) {
			continue
		}
		h.placements[u.Stream] = u.epoch
		if h.Epoch == nil || u.epoch.Number > h.Epoch.Number {
			h.Epoch = u.epoch
			h.Origin, _ = ParseRestorePoint(u.epoch.Origin) // Upload.decode has validated the origin.
		}
	}
	for _, u := range uploads {
		switch {
		case u.Kind == LogSegment:
			h.addLogSegment(u)
		case u.Kind == BaseBackup || u.Kind == IncrementalBackup:
			h.backups = append(h.backups, u)
		}
		h.highestStamp = max(h.highestStamp, u.Highest)
	}
	return h
}

// restorableEpochMarkers returns the epochs of log segment u that a restore can use. A restore must know who owned each
// partition. If the list of owners for one epoch is missing, only the later epochs are returned, and the loss is
// added to h.missingPlacements.
func (h *History) restorableEpochMarkers(u *Upload) []EpochMarker {
	for i, m := range slices.Backward(u.EpochMarkers) {
		if m.Epoch == 0 || h.placements[m.Placement] != nil {
			continue
		}
		rest := u.EpochMarkers[i+1:]
		until := u.Through
		if len(rest) > 0 {
			until = rest[0].Time
		}
		n := Name{Cluster: h.Cluster, Kind: Placement, Stream: m.Placement, Through: u.Through}
		defect := &BadObjectError{n, fmt.Sprintf("the object %s-placement-*-%016x-* is missing", n.Cluster, n.Stream), errs.Corrupt, true}
		h.missingPlacements = append(h.missingPlacements, missingTopologyUpload{defect, until, u.Keep})
		return rest
	}
	return u.EpochMarkers
}

// addLogSegment appends a log segment to the gapless chain that it continues, or starts a new chain. If the list of
// owners is missing for one of the segment's epochs, only the part of the segment after that epoch can be used for
// restores.
func (h *History) addLogSegment(u *Upload) {
	marks := h.restorableEpochMarkers(u)
	if len(marks) == 0 || h.Epoch == nil {
		return
	}
	h.LogSegments = append(h.LogSegments, u)
	if u.IsFromLegacyVersion() {
		h.legacyLogEnd = u.Through
	}
	i := slices.IndexFunc(h.chains[u.UID], func(c *logSegmentChain) bool { return c.last.Stream == u.Stream && c.last.Through >= u.From })
	if i < 0 || len(marks) < len(u.EpochMarkers) {
		i = len(h.chains[u.UID])
		h.chains[u.UID] = append(h.chains[u.UID], &logSegmentChain{first: u})
	}
	c := h.chains[u.UID][i]
	c.last = u
	c.markers = appendEpochMarkers(c.markers, marks)
	for _, m := range marks {
		if m.Epoch > 0 {
			h.placementByEpoch[m.Epoch] = m.Placement
		}
		if m.Epoch > 0 && m.Placement == 1 && c.markers[0].Epoch == 0 {
			h.bootstrappedAt = min(cmp.Or(h.bootstrappedAt, never), m.Time)
		}
	}
}

// computeRestorableTimes computes the times to which every partition can be restored. Partitions with the same
// history of owners and backups share one computation.
func (h *History) computeRestorableTimes() {
	placements := slices.Compact(slices.Sorted(maps.Values(h.placementByEpoch)))
	bySignature := map[uint64]*partitionSetCoverage{}
	h.Covered = spanBetween(1, never)
	h.coveredIfIdle = spanBetween(1, never)
	for p := range h.Epoch.Ring.Partitions() {
		signature := h.hashPartitionHistory(p, placements)
		c := bySignature[signature]
		if c == nil {
			c = h.newPartitionSetCoverage(p, placements)
			bySignature[signature] = c
			h.classes = append(h.classes, c)
			h.Covered = intersection(h.Covered, c.covered)
			h.coveredIfIdle = intersection(h.coveredIfIdle, c.coveredIfIdle)
		}
		h.classOf = append(h.classOf, c)
	}
	if invariants.Enabled {
		h.assertCoverageInvariants(placements)
	}
}

// hashPartitionHistory returns a hash of everything that determines the times to which the partition can be restored.
func (h *History) hashPartitionHistory(partition int, ownerChangeEpochs []uint64) (sum uint64) {
	for _, number := range ownerChangeEpochs {
		e := h.placements[number]
		sum = run.MixBits(sum ^ e.Ring.Changed(partition))
		for _, owners := range [][]int32{e.Ring.Owners(partition), e.Target().Owners(partition)} {
			for _, i := range owners {
				// Addition makes the hash independent of the order of the owners.
				sum += run.MixBits(e.Members[i].UID)
			}
			sum = run.MixBits(sum)
		}
	}
	for _, u := range h.backups {
		if x := u.rangeContainingPartition(partition); x != nil {
			sum = run.MixBits(run.MixBits(sum^u.Random) ^ x.Horizon)
			if x.FillsLogGap {
				sum++
			}
		}
	}
	return sum
}

// findMissingUploads returns a defect for each upload that is referred to but is not in the bucket. It ignores
// uploads that are old enough to have been pruned.
func (h *History) findMissingUploads(nowMillis int64) (defects []*BadObjectError) {
	prunable := int64(never)
	for _, c := range h.classes {
		var highest uint64
		for _, b := range c.bases {
			highest = max(highest, b.horizon)
		}
		prunable = min(prunable, TimestampToMillis(highest))
	}
	for _, u := range h.missingPlacements {
		if h.classes == nil || u.until >= min(prunable, nowMillis-u.keep) {
			defects = append(defects, u.BadObjectError)
		}
	}
	for uid, chains := range h.chains {
		for i, c := range chains {
			n := c.first.Name
			n.From = c.first.StreamBegan
			n.Through = c.first.From
			prunedUntil := prunable
			if i > 0 {
				// Do not report a gap in the log that is older than the retention period. Such a gap appears when a
				// slow compaction uploads an old segment after pruning has deleted the segments that followed it.
				n.From = max(n.From, chains[i-1].last.Through)
				prunedUntil = min(prunable, nowMillis-chains[i-1].last.Keep)
			}
			if n.From < n.Through && n.Through >= prunedUntil {
				defects = append(defects,
					&BadObjectError{n, fmt.Sprintf("the objects %s-tail-*-%016x-* with the writes of node %s from %s to %s are missing",
						n.Cluster, uid, h.nodeID(uid), FormatTime(n.From), FormatTime(n.Through)), errs.Corrupt, true})
			}
		}
		scanned := chains[len(chains)-1].last.LastBackupEnd
		isLatestUpload := func(u *Upload) bool { return u.UID == uid && u.Through == scanned }
		if scanned > h.Covered.LatestTime() && !slices.ContainsFunc(h.backups, isLatestUpload) {
			n := Name{Cluster: h.Cluster, Kind: BaseBackup, UID: uid, Through: scanned}
			defects = append(defects, &BadObjectError{n, fmt.Sprintf("the object with the data that node %s had at %s is missing",
				h.nodeID(uid), FormatTime(scanned)), errs.Corrupt, true})
		}
	}
	return defects
}

// IsConsistentWithEpoch reports whether e reflects all the ownership changes that the archive has recorded. It
// returns false if the cluster was rolled back to before one of those changes.
func (h *History) IsConsistentWithEpoch(e *topology.Epoch) bool {
	owners := func(e *topology.Epoch, p int) (sum uint64) {
		for _, i := range e.Ring.Owners(p) {
			sum += run.MixBits(e.Members[i].UID)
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

// endTimeMillis returns the end time of the cluster's newest log segment.
func (h *History) endTimeMillis() int64 { return h.LogSegments[len(h.LogSegments)-1].Through }

// LastCoverageChangeTime returns the last time at which any node resumed its log after a gap, entered a membership epoch, or
// finished a backup. After that time, what can be restored depends only on how far the owners have uploaded their
// logs.
func (h *History) LastCoverageChangeTime() (last int64) {
	for _, chains := range h.chains {
		for _, c := range chains {
			last = max(last, c.markers[len(c.markers)-1].Time)
		}
	}
	for _, u := range h.backups {
		last = max(last, u.Through)
	}
	return last
}

// LastLogSegment returns the newest log segment of a node, or nil.
func (h *History) LastLogSegment(uid uint64) *Upload {
	for _, u := range slices.Backward(h.LogSegments) {
		if u.UID == uid {
			return u
		}
	}
	return nil
}
