package cluster

import (
	"slices"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/run"
)

// stripAfter is how long a value stays whole after the slowest clock that is still right has passed its
// deadline. A call that has found the value alive has ended by then.
const stripAfter = 10 * time.Second

// stalledHorizon is the age of the horizon from which values are stripped. A younger one purges them soon
// enough, with the consent of every owner's clock, and leaves nothing that an older version would keep.
const stalledHorizon = time.Minute

// expiredBefore is the time, in Unix milliseconds, before which deadlines have passed by this node's clock
// and by the time that a majority of the clocks showed last (rule: deadline-stays). It is 0 until a majority
// has agreed, and while the horizon keeps up.
//
// It is also 0 while a member is known to run an older version. That would never show a stripped value,
// but would not purge it either.
func (m *members) expiredBefore() int64 {
	v, agreed := m.View(), m.clocks.agreed.Load()
	older := func(g gossip.Member) bool {
		return len(g.Meta) > 0 && !meta(g.Meta).has(flagStrips) && v.Ring.Index(g.ID) >= 0
	}
	if agreed == nil || m.store.Horizons.Age() < stalledHorizon || slices.ContainsFunc(m.gossip.Members(), older) {
		return 0
	}
	now := min(agreed.Time.Add(run.Since(agreed.At)).UnixMilli(), m.life.Clock().UnixMilli())
	return now - (stripAfter + 2*m.life.MaxClockOffset).Milliseconds()
}
