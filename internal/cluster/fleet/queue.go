package fleet

import (
	"time"

	"example.com/kvstore/topology"
)

// A HandoverQueue records when this member first saw the current move and each owner's shutdown.
type HandoverQueue struct {
	move  uint64
	began time.Time
	stops map[uint64]time.Time // keyed by owner UID
}

// ObserveEpoch updates the queue from a newly learned epoch.
func (q *HandoverQueue) ObserveEpoch(now time.Time, e *topology.Epoch) {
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

// ShouldRestartMove reports whether the move in e should be replaced by a move that also covers the owners that
// have begun to stop since.
//
// With a restart, the first owner's total wait is its wait so far plus a whole move. Without one, the last owner
// waits for the rest of this move plus a whole move. The shorter wait wins, assuming that a move takes half the
// grace period. A faster move finishes in time either way.
func (q *HandoverQueue) ShouldRestartMove(now time.Time, e *topology.Epoch, grace time.Duration) bool {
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
