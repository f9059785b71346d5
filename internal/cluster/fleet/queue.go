package fleet

import (
	"time"

	"example.com/kvstore/topology"
)

// A Queue has the times at which one member has first seen the present move, and the stops of the owners.
type Queue struct {
	move  uint64
	began time.Time
	stops map[uint64]time.Time // by UID
}

// Note takes in an epoch that has just been learned.
func (q *Queue) Note(now time.Time, e *topology.Epoch) {
	if e.Move != nil && e.Move.Since != q.move {
		q.move = e.Move.Since
		q.began = now
	}
	stops := map[uint64]time.Time{}
	for i, m := range e.Members {
		if !isHandingOver(e, i) {
			continue
		}
		since, known := q.stops[m.UID]
		if !known {
			since = now
		}
		stops[m.UID] = since
	}
	q.stops = stops
}

// BeginsAgain reports whether the move of e should give way to one that also relieves the owners which have
// stopped since. If it does, the first owner waits for as long as it has so far, and then for a whole move. If it
// does not, the last one waits for the rest of this move and for a whole one. The shorter wait is chosen, for a move
// that takes half the grace period: a quicker one ends in time either way.
func (q *Queue) BeginsAgain(now time.Time, e *topology.Epoch, grace time.Duration) bool {
	if e.Move == nil {
		return false
	}
	queued := false
	for i := range e.Members {
		awaitsNextMove := isHandingOver(e, i) && e.Standing(i).Goal.Weight == 0 && e.Move.To.Nodes()[i].Weight > 0
		queued = queued || awaitsNextMove
	}
	moved := now.Sub(q.began)
	waited := moved
	for _, since := range q.stops {
		waited = max(waited, now.Sub(since))
	}
	return queued && waited < grace/2-moved
}
