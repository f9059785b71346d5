package repair

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/ring"
)

// After an outage a merge may have to read all that is stored, and whatever ends a round loses
// its work. So a round takes only as many partitions as are merged in a short time, those with the
// lowest horizons first (rule: short-rounds). Horizons are durable, so this goes on after a restart.

const (
	// mergeAim is how long one owner's merge should take. One of several partitions is given up
	// as soon as it is seen to need another mergeLimit.
	mergeAim, mergeLimit = 20 * time.Second, time.Minute
	// sizeStep bounds the factor by which a round is larger than the one before. It is that much
	// smaller after a merge that did not end and told no progress.
	sizeStep = 8
	// mergeWhole is the progress of a merge that has fetched everything.
	mergeWhole = 1 << 40
)

// errTooLong ends a round that is to begin again with fewer partitions.
var errTooLong = errors.New("the merge takes too long")

// sizes has how many partitions a round takes, for the groups in which that is not all.
type sizes struct {
	sync.Mutex
	byOwners map[uint64]int
}

// ownersKey names a group. UIDs are random.
func ownersKey(owners []uint64) (key uint64) {
	for _, uid := range owners {
		key += uid
	}
	return key
}

// next gives those of the partitions of g that its next round takes.
func (r *Repair) next(v *cluster.View, g cluster.Group) ring.Set {
	r.sizes.Lock()
	size := r.sizes.byOwners[ownersKey(g.Owners)]
	r.sizes.Unlock()
	if size == 0 || size >= g.Partitions.Len() {
		return g.Partitions
	}
	list, floors := g.Partitions.List(), r.store.Horizons.Floors()
	slices.SortStableFunc(list, func(a, b uint32) int { return cmp.Compare(floors[a].Stamp, floors[b].Stamp) })
	return v.Ring.NewSet(list[:size]...)
}

// limited reports whether the last round of g may have left partitions out for lack of time.
func (s *sizes) limited(g cluster.Group) bool {
	s.Lock()
	defer s.Unlock()
	return s.byOwners[ownersKey(g.Owners)] != 0
}

// fit takes in that the slowest merge of a round took, or would have taken, so long. Only a round
// that was given up makes the next one smaller: on a slow disk even the smallest one takes long.
func (s *sizes) fit(g cluster.Group, merge time.Duration, ended bool) {
	s.Lock()
	defer s.Unlock()
	key := ownersKey(g.Owners)
	size := max(int(float64(g.Partitions.Len())*float64(mergeAim)/float64(max(merge, mergeAim/sizeStep))), 1)
	switch old, limited := s.byOwners[key]; {
	case !ended:
		s.byOwners[key] = size
	case limited && old > g.Partitions.Len(): // it could have taken more than there were
		delete(s.byOwners, key)
	case limited:
		s.byOwners[key] = max(old, size)
	}
}

// progress tells how much of a merge with so many others is done, of mergeWhole, when the one with
// the given index is compared up to the token end.
func progress(v *cluster.View, partitions ring.Set, index, others int, end uint64) uint64 {
	var done float64
	for p := range partitions.All() {
		if lo, hi := v.Tokens(p); end >= lo {
			done += float64(min(end, hi)-lo) / float64(hi-lo)
		}
	}
	return uint64((float64(index) + done/float64(partitions.Len())) / float64(others) * mergeWhole)
}
