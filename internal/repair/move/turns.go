package move

import (
	"slices"

	"example.com/kvstore/internal/cluster"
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
}

// A sourceTurn names the source that sends the bulk of one page. The zero value means the default order.
type sourceTurn struct {
	uid uint64
	// among is the number of sources that take turns.
	among int
}

// choose returns whose turn it is. Only nearby sources that deliver large pages take part, since pages are stored in
// order, and a slower source would hold up the others. A source that has sent no data yet gets a trial.
func (t *sourceTurns) choose(from []cluster.Target, gauges map[uint64]sourceGauge) sourceTurn {
	var uids []uint64
	anyFast := false
	for _, source := range from {
		g := gauges[source.UID]
		isFast := g.pageBytes > basePageBytes
		isUntried := g.linkBytes == 0 && g.limits.PageBytes > basePageBytes
		if source.Near && !source.Slow && (isFast || isUntried) {
			uids = append(uids, source.UID)
			anyFast = anyFast || isFast
		}
	}
	if t.ended || !anyFast {
		return sourceTurn{}
	}
	slices.Sort(uids)
	return sourceTurn{uid: uids[t.count%len(uids)], among: len(uids)}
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
