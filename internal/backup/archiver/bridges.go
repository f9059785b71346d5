package archiver

import (
	"sync/atomic"

	"example.com/kvstore/internal/store"
	"example.com/kvstore/ring"
)

// The hold moves only when the gap behind it is bridged for all partitions, within one stream. If bursts end each
// stream sooner, patches from the hold would never catch up. So a partition that was bridged in one stream is
// bridged the next time from the end of that one, and the partitions with the oldest gap come first. The hold
// stays where it is, and so keeps all deletes that these patches need (rule: archive-hold).

// A streamEnd is the last point of a stream to which the hold could have moved, had no gap been left.
type streamEnd struct {
	stream uint64
	point  atomic.Pointer[store.HoldPoint] // nil before the first
}

// A gapBridge is the last patch of a partition that has bridged a gap.
type gapBridge struct {
	from    *store.HoldPoint
	into    *streamEnd
	through int64 // when the patch ended
}

// gapBridges are those that this start has made behind one point of the hold.
type gapBridges struct {
	held        *store.HoldPoint
	byPartition map[int]gapBridge
}

// recordPatch takes in a patch of some partitions that was made while a point was held.
func (bs *gapBridges) recordPatch(held *store.HoldPoint, partitions ring.Set, b gapBridge) {
	if bs.held != held {
		bs.held = held
		bs.byPartition = map[int]gapBridge{}
	}
	for p := range partitions.All() {
		bs.byPartition[p] = b
	}
}

// gapOf gives the point from which the next patch of partition p has to bridge.
func (bs *gapBridges) gapOf(s *auditSnapshot, p int) *store.HoldPoint {
	b, isBridged := bs.byPartition[p]
	if !isBridged || bs.held != s.gap {
		return s.gap
	}
	end := b.into.point.Load()
	if end == nil || end.Stream == s.history.LastTail(s.self).Stream {
		return b.from
	}
	if !s.streamReaches(end.Stream, max(end.Through, b.through)) { // A patch counts only if its stream has outlasted it.
		return b.from
	}
	return end
}

// oldestGap gives the earliest gap of some partitions, and those that have it. It gives nil if there are none.
func (bs *gapBridges) oldestGap(s *auditSnapshot, partitions ring.Set) (gap *store.HoldPoint, behind ring.Set) {
	behind = s.Ring.NewSet()
	for p := range partitions.All() {
		own := bs.gapOf(s, p)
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
