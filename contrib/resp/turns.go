package resp

import (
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
	// lead has capacity 1. It gets the turns to carry out, or is closed by whoever has done that.
	lead chan []*turn
}

// take returns when the requests have their replies.
func (t *turns) take(rs []*request) {
	key, mine := rs[0].key, &turn{rs, make(chan []*turn, 1)}
	group := []*turn{mine}
	if t.join(key, mine) {
		if group = <-mine.lead; group == nil {
			return
		}
	}
	combineInTime(group)
	for _, g := range group {
		close(g.lead)
	}
	if next := t.next(key); next != nil {
		next[0].lead <- next
	}
}

// combineInTime carries out turns in one write, in the time of the one that has least. So none takes effect after its
// client may have repeated it. Those with less than half the time of the newest follow in a write of their own, or
// all would fail with a turn that has waited too long.
func combineInTime(group []*turn) {
	group = slices.SortedStableFunc(slices.Values(group), func(a, b *turn) int { return a.deadline().Compare(b.deadline()) })
	for len(group) > 0 {
		most := time.Until(group[len(group)-1].deadline())
		first := len(group) - 1
		for first > 0 && time.Until(group[first-1].deadline()) >= min(most, most/2) {
			first--
		}
		var all []*request
		for _, g := range group[first:] {
			all = append(all, g.requests...)
		}
		least := all[0].ctx
		for _, r := range all {
			r.ctx = least
		}
		combine(all)
		group = group[:first]
	}
}

func (t *turn) deadline() time.Time {
	deadline, _ := t.requests[0].ctx.Deadline()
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

// next takes the turn that has waited longest, and all with its command.
func (t *turns) next(key string) (group []*turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	waiting := t.mu.waiting[key]
	if len(waiting) == 0 {
		delete(t.mu.waiting, key)
		return nil
	}
	var rest []*turn
	for _, w := range waiting {
		if w.requests[0].cmd == waiting[0].requests[0].cmd {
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
