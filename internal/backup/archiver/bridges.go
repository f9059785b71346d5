package archiver

import (
	"sync/atomic"

	"example.com/kvstore/internal/store"
	"example.com/kvstore/ring"
)

// A patch bridges a gap in a node's tails by uploading the records written since the gap began. The retention pin
// advances only when all partitions are bridged within one stream of tails. If write bursts end each stream before
// that, patches that start at the pin would never catch up. So a partition that was bridged during one stream is
// next bridged from the end of that stream, and the partitions with the oldest gap go first. The pin stays in
// place, and so retains every tombstone that these patches need (rule: archive-hold).

// A streamEnd is the last point in a stream of tails to which the retention pin could have advanced if there had
// been no gap.
type streamEnd struct {
	stream uint64
	point  atomic.Pointer[store.PinPoint] // nil until a point is recorded
}

// A gapBridge describes the latest patch that bridged a gap in the tails for one partition.
type gapBridge struct {
	from    *store.PinPoint
	into    *streamEnd
	through int64 // when the patch ended
}

// gapBridges tracks the bridging patches that this process has uploaded while the retention pin was at held.
type gapBridges struct {
	pin         *store.PinPoint
	byPartition map[int]gapBridge
}

// recordPatch records a bridging patch of the given partitions, made while the retention pin was at held.
func (bs *gapBridges) recordPatch(pin *store.PinPoint, partitions ring.Set, b gapBridge) {
	if bs.pin != pin {
		bs.pin = pin
		bs.byPartition = map[int]gapBridge{}
	}
	for p := range partitions.All() {
		bs.byPartition[p] = b
	}
}

// nextPatchStart returns the point from which the next patch of partition p must start.
func (bs *gapBridges) nextPatchStart(s *auditSnapshot, p int) *store.PinPoint {
	b, isBridged := bs.byPartition[p]
	if !isBridged || bs.pin != s.gap {
		return s.gap
	}
	end := b.into.point.Load()
	if end == nil || end.Stream == s.history.LastTail(s.self).Stream {
		return b.from
	}
	if !s.streamReaches(end.Stream, max(end.Through, b.through)) {
		// A patch adds coverage only if its stream's tails extend past the end of the patch.
		return b.from
	}
	return end
}

// oldestGap returns the earliest gap of the given partitions, and the partitions that have this gap. gap is nil if
// the set is empty.
func (bs *gapBridges) oldestGap(s *auditSnapshot, partitions ring.Set) (gap *store.PinPoint, behind ring.Set) {
	behind = s.Ring.NewSet()
	for p := range partitions.All() {
		own := bs.nextPatchStart(s, p)
		if gap == nil || own.Through < gap.Through {
			gap = own
			behind = s.Ring.NewSet()
		}
		if own == gap {
			behind.Add(p)
		}
	}
	return gap, behind
}
