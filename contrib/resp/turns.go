package resp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
)

// turns lets the commands that read and change a key do so one after the other. All that wait
// with the same command share one write, so a hot key takes a sync for each round of its clients,
// not for each command. No connection has two turns at one key, so any order will do.
type turns struct {
	mu struct {
		sync.Mutex
		waiting map[string][]*turn // has a key while somebody changes it
	}
}

// A turn is a connection's next requests for one key, all with the same command.
type turn struct {
	requests []*request
	ctx      context.Context // that the requests came with
	// lead has capacity 1. It gets the turns to carry out, or is closed by whoever has done that.
	lead chan []*turn
}

// take returns when the requests have their replies, and not after their deadline.
func (t *turns) take(rs []*request) {
	key := rs[0].key
	mine := &turn{rs, rs[0].ctx, make(chan []*turn, 1)}
	group := []*turn{mine}
	busy := t.join(key, mine)
	if busy {
		group = t.await(key, mine)
	}
	if group == nil {
		return
	}
	// The write has the time of the turn that has least, so none takes effect after its client may have repeated it.
	var all []*request
	for _, g := range group {
		all = append(all, g.requests...)
	}
	for _, r := range all {
		r.ctx = mine.ctx
	}
	began := time.Now()
	combine(all)
	for _, g := range group {
		close(g.lead)
	}
	if next := t.next(key, time.Since(began)); next != nil {
		next[0].lead <- next
	}
}

// await gives the turns that mine is to carry out, or nil once its requests have their replies.
func (t *turns) await(key string, mine *turn) []*turn {
	select {
	case group := <-mine.lead:
		return group
	case <-mine.ctx.Done():
	}
	withdrawn := t.withdraw(key, mine)
	if !withdrawn {
		return <-mine.lead
	}
	combine(mine.requests) // The node refuses them at once, since their time is over.
	return nil
}

// withdraw takes a turn out of the queue, and reports whether it was still there.
func (t *turns) withdraw(key string, mine *turn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.mu.waiting[key], mine)
	if i >= 0 {
		t.mu.waiting[key] = slices.Delete(t.mu.waiting[key], i, i+1)
	}
	return i >= 0
}

func (t *turn) deadline() time.Time {
	deadline, _ := t.ctx.Deadline()
	return deadline
}

// join reports whether the key is busy, so that mine has to wait.
func (t *turns) join(key string, mine *turn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	waiting, busy := t.mu.waiting[key]
	if busy {
		waiting = append(waiting, mine)
	}
	t.mu.waiting[key] = waiting
	return busy
}

// next takes the turn that has least time left, and those with its command and up to twice that time. The last write
// took so long. Turns with hardly more time than that are passed over while others have far more. Otherwise, after a
// stall, each write would fail for lack of time, and hold up the next until that had too little as well.
func (t *turns) next(key string, took time.Duration) (group []*turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	waiting := t.mu.waiting[key]
	if len(waiting) == 0 {
		delete(t.mu.waiting, key)
		return nil
	}
	slices.SortStableFunc(waiting, func(a, b *turn) int { return a.deadline().Compare(b.deadline()) })
	now := time.Now()
	left := func(w *turn) time.Duration { return max(w.deadline().Sub(now), 0) }
	least := min(2*took, left(waiting[len(waiting)-1])/2)
	first := waiting[slices.IndexFunc(waiting, func(w *turn) bool { return left(w) >= least })]
	suits := func(w *turn) bool {
		return w.requests[0].cmd == first.requests[0].cmd && left(first) <= left(w) && left(w)/2 <= left(first)
	}
	var rest []*turn
	for _, w := range waiting {
		if suits(w) {
			group = append(group, w)
		} else {
			rest = append(rest, w)
		}
	}
	t.mu.waiting[key] = rest
	return group
}

// combine carries out requests in one write. If that is refused for what may be the fault of only
// some, it tries each half.
func combine(rs []*request) {
	err := rs[0].cmd.combine(rs)
	rs[0].releaseValues()
	if err == nil {
		return
	}
	_, malformed := errors.AsType[replyError](err)
	refused := kvstore.OutcomeOf(err) == kvstore.NotApplied &&
		slices.ContainsFunc([]error{kvstore.ErrOverflow, kvstore.ErrValueTooLarge, kvstore.ErrInvalid}, func(e error) bool { return errors.Is(err, e) })
	if half := len(rs) / 2; half > 0 && (malformed || refused) {
		combine(rs[:half])
		combine(rs[half:])
		return
	}
	for _, r := range rs {
		r.err = err
	}
}
