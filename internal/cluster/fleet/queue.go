package fleet

import (
	"time"

	"example.com/kvstore/internal/topology"
)

// A HandoverQueue tracks how long each stopping owner has waited to transfer its data, and how long the current
// transfer has run, as seen by this member.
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
		if !isOwnerWaitingToStop(e, i) {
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

// ShouldRestartMove reports whether to restart the running partition move, so that it includes the owners that
// began to shut down after it started. It picks the choice that costs less time:
//   - A restart wastes the time that the longest-waiting owner has spent so far.
//   - Without a restart, the newly stopping owners must wait for the rest of the running move.
//
// It assumes that a move takes half the shutdown grace period. If moves are faster, two of them fit into that
// period, and either choice finishes in time.
func (q *HandoverQueue) ShouldRestartMove(now time.Time, e *topology.Epoch, grace time.Duration) bool {
	if e.Move == nil {
		return false
	}
	queued := false
	for i := range e.Members {
		awaitsNextMove := isOwnerWaitingToStop(e, i) && e.Standing(i).Goal.Weight == 0 && e.Move.To.Nodes()[i].Weight > 0
		queued = queued || awaitsNextMove
	}
	moved := now.Sub(q.began)
	waited := moved
	for _, since := range q.stops {
		waited = max(waited, now.Sub(since))
	}
	return queued && waited < grace/2-moved
}
