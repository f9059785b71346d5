package repair

import (
	"maps"
	"time"

	"example.com/kvstore/internal/base/run"
)

const (
	// verifyEvery is the time between two comparisons of all records with one partner. The time of the last
	// one is not stored, so the first after a start is drawn from the whole interval. The average rate then
	// holds even if the node restarts often.
	verifyEvery = 24 * time.Hour
	// verifyPoll is how often the loop looks for work. The odd nanoseconds avoid ties with other timers,
	// whose order a simulation could not reproduce.
	verifyPoll = 10*time.Second + 41*time.Nanosecond
)

// verifyLoop compares all records with each partner once a day, also those behind the horizon, since sums
// do not see what a disk loses. That may take days, so nothing waits for it.
func (r *Repair) verifyLoop() {
	type verification struct {
		pass
		due time.Time
	}
	all, draw := map[uint64]*verification{}, r.store.Self.Rand(run.Mix(r.store.Self.Actor))
	for r.life.Pause(verifyPoll + r.store.Self.Jitter()) {
		v := r.cluster.View()
		if v == nil || r.store.Loading.Pending() != nil {
			continue
		}
		maps.DeleteFunc(all, func(uid uint64, _ *verification) bool { return v.Shared(uid) == nil })
		for _, uid := range r.partners(v) {
			if all[uid] == nil {
				all[uid] = &verification{due: run.Now().Add(time.Duration(draw.Int64N(int64(verifyEvery))))}
			}
			x := all[uid]
			if x.over() && run.Now().After(x.due) {
				*x = verification{pass{left: Piece{Partitions: v.Shared(uid)}}, run.Now().Add(verifyEvery)}
			}
			for x.ready() {
				r.advance(&x.pass, uid)
			}
		}
	}
}
