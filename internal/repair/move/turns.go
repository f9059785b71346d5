package move

import (
	"slices"
	"time"

	"example.com/kvstore/internal/cluster"
)

const (
	// A source takes no turns if it needs more than maxSlowdown times as long for a byte as the best one.
	maxSlowdown = 3
	// Such a source gets another trial after trialSpacing times as long as its last page took. The slower the source,
	// the rarer its trials, because each one holds up the pages behind it.
	trialSpacing = 100
)

// sourceTurns lets the sources of a rebuild take turns at sending the bulk of a page, so that their disks work at once.
type sourceTurns struct {
	count int // pages requested so far
	// ended is set once two sources have numbered their actors differently. Alternating between their blocks would
	// mean re-encoding them, and writing many small tables.
	ended bool
	// lastUID is the source of the last page with blocks, and lastActors is how these number their actors.
	lastUID    uint64
	lastActors []uint64
	// speeds is indexed by the source's UID.
	speeds map[uint64]sourceSpeed
}

// A sourceTurn names the source that sends the bulk of one page. The zero value means the default order.
type sourceTurn struct {
	uid uint64
	// among is the number of sources that take turns.
	among int
}

// A sourceSpeed describes how quickly a source has sent the bulk of its last pages.
type sourceSpeed struct {
	bytesPerSecond float64
	// expires is when the source gets another trial, if it has had no turn until then.
	expires time.Time
}

// choose returns whose turn it is. Only nearby sources that deliver large pages take part, and none that is much slower
// than the best, since pages are stored in order, and it would hold up the others. A source whose speed is unknown gets
// a trial.
func (t *sourceTurns) choose(now time.Time, from []cluster.Target, gauges map[uint64]sourceGauge) sourceTurn {
	var uids []uint64
	var best float64
	anyFastLink := false
	for _, source := range from {
		g := gauges[source.UID]
		if !source.Near || source.Slow || g.limits.PageBytes <= basePageBytes {
			continue
		}
		uids = append(uids, source.UID)
		anyFastLink = anyFastLink || g.linkBytes > basePageBytes
		if g.pageBytes > basePageBytes {
			best = max(best, t.speeds[source.UID].bytesPerSecond)
		}
	}
	uids = slices.DeleteFunc(uids, func(uid uint64) bool {
		speed := t.speeds[uid]
		isSlow := gauges[uid].pageBytes <= basePageBytes || speed.bytesPerSecond < best/maxSlowdown
		return isSlow && now.Before(speed.expires)
	})
	if !anyFastLink || len(uids) == 0 {
		return sourceTurn{}
	}
	if t.ended {
		return sourceTurn{uid: uids[0], among: 1}
	}
	slices.Sort(uids)
	return sourceTurn{uid: uids[t.count%len(uids)], among: len(uids)}
}

// measure records the reply of a page's first source. The other sources mostly scan, which says nothing about their
// speed.
func (t *sourceTurns) measure(now time.Time, s replySample) {
	if s.bytes < smallPageBytes {
		return
	}
	if t.speeds == nil {
		t.speeds = map[uint64]sourceSpeed{}
	}
	sample := float64(s.bytes) / max(s.took, time.Microsecond).Seconds()
	t.speeds[s.sourceUID] = sourceSpeed{
		// Any disk has an occasional slow page, so one page can only halve the estimate.
		bytesPerSecond: max(sample, t.speeds[s.sourceUID].bytesPerSecond/2),
		expires:        now.Add(trialSpacing * s.took),
	}
}

// observe must be called with each page, in token order.
func (t *sourceTurns) observe(pg *streamedPage) {
	if len(pg.blocks.Encoded) == 0 {
		return
	}
	uid := pg.samples[0].sourceUID
	actors := pg.blocks.Actors()
	if pg.turns > 1 && t.lastUID != 0 && uid != t.lastUID && !slices.Equal(actors, t.lastActors) {
		t.ended = true
	}
	t.lastUID = uid
	t.lastActors = actors
}
