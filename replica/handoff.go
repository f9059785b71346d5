package replica

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Pace of a handoff.
const (
	// initialCredit is what is sent to a target before it has granted any.
	initialCredit = 64 << 10
	// handoffRetryDelay is the wait after a first failure; it doubles up to maxHandoffRetryDelay.
	handoffRetryDelay    = 200 * time.Millisecond
	maxHandoffRetryDelay = 5 * time.Second
	// markInterval is the minimum interval between mark messages to one target, since new
	// writes may set the same marks continually.
	markInterval = time.Second
)

// A Handoff decides which hints this node may keep and when they are sent: batch
// after batch to each target that is alive, as large and as soon as the
// target's credit allows. It holds counts only; the hints themselves are on disk.
//
//	Admit ── Kept ──> pending ── Due ──> busy ── Answered ──> pending, or nothing left
//	  │ no room                            └──── Failed ────> pending, later
//	  └──> a mark instead
type Handoff struct {
	limit   int64
	targets map[uint64]*handoffTarget
}

type handoffTarget struct {
	hints, marks int
	bytes        int64
	busy         bool
	credit       int
	due          time.Time
	marksDue     time.Time // not before due
	failures     int
}

// NewHandoff returns the state of a node that keeps nothing yet, and at most limit
// bytes for each target.
func NewHandoff(limit int64) *Handoff {
	return &Handoff{limit: limit, targets: map[uint64]*handoffTarget{}}
}

func (h *Handoff) target(uid uint64) *handoffTarget {
	t := h.targets[uid]
	if t == nil {
		t = &handoffTarget{credit: initialCredit}
		h.targets[uid] = t
	}
	return t
}

// Admit reports whether there is room for so many more bytes of hints.
func (h *Handoff) Admit(target uint64, bytes int64) bool {
	t := h.targets[target]
	return (t == nil && bytes <= h.limit) || (t != nil && t.bytes+bytes <= h.limit)
}

// Kept notes that hints were stored, or deleted where the numbers are negative.
func (h *Handoff) Kept(target uint64, hints int, bytes int64) {
	t := h.target(target)
	t.hints += hints
	t.bytes += bytes
}

// Marked notes that marks were stored or deleted.
func (h *Handoff) Marked(target uint64, marks int) { h.target(target).marks += marks }

// Pending is what is kept for a target.
func (h *Handoff) Pending(target uint64) (hints, marks int, bytes int64) {
	if t := h.targets[target]; t != nil {
		return t.hints, t.marks, t.bytes
	}
	return 0, 0, 0
}

// Targets are those that something is kept for, in order.
func (h *Handoff) Targets() []uint64 {
	var out []uint64
	for uid, t := range h.targets {
		if t.hints+t.marks > 0 {
			out = append(out, uid)
		}
	}
	slices.Sort(out)
	return out
}

// nextDue is when the target's next batch is due, if there is anything for one.
func (t *handoffTarget) nextDue() (at time.Time, ok bool) {
	if t.hints == 0 {
		return laterTime(t.due, t.marksDue), t.marks > 0
	}
	return t.due, true
}

// Due returns the target that has waited longest and the byte limit of its next batch;
// zero means that marks are to be sent. The target is busy until Sent, Answered or Failed.
func (h *Handoff) Due(now time.Time, alive func(target uint64) bool) (target uint64, bytes int, ok bool) {
	var best *handoffTarget
	var since time.Time
	for _, uid := range slices.Sorted(maps.Keys(h.targets)) {
		t := h.targets[uid]
		at, some := t.nextDue()
		if t.busy || !some || now.Before(at) || (best != nil && !at.Before(since)) || !alive(uid) {
			continue
		}
		best = t
		target = uid
		since = at
	}
	if best == nil {
		return 0, 0, false
	}
	best.busy = true
	if best.marks > 0 && !now.Before(best.marksDue) {
		best.marksDue = now.Add(markInterval)
		return target, 0, true
	}
	return target, max(best.credit, 1), true
}

// Sent notes that a batch is on its way, and that the next one need not wait for its answer.
func (h *Handoff) Sent(target uint64) { h.target(target).busy = false }

// Answered notes the target's credit, if it gives any: it does not for marks.
func (h *Handoff) Answered(now time.Time, target uint64, c Credit) {
	t := h.target(target)
	t.busy = false
	t.failures = 0
	t.credit = cmp.Or(int(min(c.Bytes, BatchBytes)), t.credit)
	t.due = now.Add(c.After)
}

// Failed notes that a batch was refused, or may not have arrived.
func (h *Handoff) Failed(now time.Time, target uint64) {
	t := h.target(target)
	t.busy = false
	t.credit = initialCredit
	t.due = now.Add(min(handoffRetryDelay<<min(t.failures, 10), maxHandoffRetryDelay))
	t.marksDue = now
	t.failures++
}

// Next is the latest time at which to call Due again; ok is false if nothing is waiting
// to be sent. A target that comes back to life is due at once.
func (h *Handoff) Next() (at time.Time, ok bool) {
	for _, t := range h.targets {
		if due, some := t.nextDue(); !t.busy && some && (!ok || due.Before(at)) {
			at = due
			ok = true
		}
	}
	return at, ok
}
