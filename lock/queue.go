package lock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
)

const (
	// maxQueued bounds the entries of a queue. Later waiters enter it when there is room.
	maxQueued = 128
	// minLease and maxLease bound the TTL of a queue, which is how long dead waiters delay the others.
	minLease, maxLease = time.Second, 5 * time.Second
	// queueHeader begins the value of a queue, so that a user's value under its name is left alone.
	queueHeader = "queue for "
)

var (
	errUnchanged = errors.New("lock: the queue needs no change")
	errNoQueue   = errors.New("lock: the queue's key has another value")
)

// A queue is the key beside a lock that lists its waiters, as one of them sees it. The value has a header,
// and a line for each waiter, in the order of their tickets:
//
//	TICKET CONTENDER
//
// Only the first waiter tries to take the lock, and only it renews the queue's TTL. If it dies the whole
// queue expires, and the live waiters enter again with their old tickets. So all dead waiters are dropped
// at once, and nobody has to compare clocks.
//
// The queue only decides whose turn it is. Exclusion rests on the lock's key alone, so a contender that
// cannot use the queue goes on without it, as those of version 0.3.0 do.
type queue struct {
	lock *key
	name string
	self entry

	ahead   int       // how many waiters come before this one
	listed  bool      // the queue has this waiter's entry
	inDoubt bool      // a write has made an entry, or may have
	renewed time.Time // when this waiter last saw to the TTL
}

// An entry stands for a waiter. Its ticket is the stamp of the write that first made it wait. Stamps grow,
// so only a finite number of waiters can come before it.
type entry struct {
	ticket    uint64
	contender string
}

func newQueue(k *key) *queue {
	return &queue{lock: k, name: k.beside(".lock-queue"), self: entry{contender: strings.Fields(k.contender)[1]}}
}

// lease is the TTL that this waiter gives to the queue.
func (q *queue) lease() time.Duration { return min(max(q.lock.ttl/2, minLease), maxLease) }

// untilRenewal is how long the first waiter may leave the queue alone.
func (q *queue) untilRenewal() time.Duration { return q.lease()/3 - run.Since(q.renewed) }

// drawTicket gives the waiter its ticket, unless it has one. obstacle is the item that it has to wait for.
func (q *queue) drawTicket(obstacle kvstore.Item) {
	if q.self.ticket == 0 {
		q.self.ticket = obstacle.Version.Clock().Max().Stamp
	}
}

// needsWrite reports whether the waiter has to enter the queue, or to renew it.
func (q *queue) needsWrite() bool {
	if q.ahead == 0 {
		return q.untilRenewal() <= 0
	}
	return !q.listed && q.ahead < maxQueued
}

// see notes the waiter's place in a state of the queue, and returns the entries with the waiter among them.
func (q *queue) see(it kvstore.Item) ([]entry, error) {
	entries, err := decodeQueue(it)
	if len(entries) > 0 {
		q.drawTicket(it)
	}
	wasBehind := q.ahead > 0
	q.ahead = slices.Index(entries, q.self)
	q.listed = q.ahead >= 0
	if !q.listed {
		q.ahead = 0
		for q.ahead < len(entries) && entries[q.ahead].ticket <= q.self.ticket {
			q.ahead++
		}
		entries = slices.Insert(entries, q.ahead, q.self)
		q.renewed = time.Time{}
	} else if wasBehind && q.ahead == 0 {
		q.renewed = run.Now() // The waiter that has just left has renewed the queue for this one.
	}
	return entries, err
}

// read finds the waiter's place. A queue that cannot be read counts as empty.
func (q *queue) read(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	it, err := q.lock.kv.Get(ctx, q.name, kvstore.Quorum)
	if err != nil {
		it = kvstore.Item{}
	}
	_, _ = q.see(it) // A value that is no queue has no waiters.
}

// enter sees to it that the queue lists the waiter, and renews it if that is the first. If it fails,
// the waiter acts as the first until the next renewal is due.
func (q *queue) enter(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, q.lease())
	defer cancel()
	first := q.ahead == 0
	err := q.update(ctx, first, func(it kvstore.Item) ([]entry, error) {
		entries, err := q.see(it)
		switch {
		case err != nil:
			return nil, err
		case q.ahead >= maxQueued, q.ahead > 0 && (q.listed || first):
			return nil, errUnchanged // Only the first waiter may renew, so another has to write again.
		}
		q.inDoubt = true
		return entries[:min(len(entries), maxQueued)], nil
	})
	if errors.Is(err, kvstore.ErrConflict) {
		// Quicker waiters keep overtaking the update. This write cannot be overtaken, and they enter again.
		_, err = q.lock.kv.Put(ctx, q.name, q.encode([]entry{q.self}), kvstore.Strong, kvstore.TTL(q.lease()))
		q.ahead, q.inDoubt = 0, true
	}
	switch {
	case errors.Is(err, errUnchanged):
	case err != nil:
		q.ahead, q.listed, q.renewed = 0, false, run.Now()
	case first:
		q.listed, q.renewed = true, run.Now()
	default:
		q.listed, q.renewed = true, time.Time{}
	}
}

// leave removes the waiter's entry. One that stays after a failure expires like that of a dead waiter.
func (q *queue) leave(ctx context.Context) {
	if !q.inDoubt {
		return
	}
	_ = q.update(ctx, q.listed && q.ahead == 0, func(it kvstore.Item) ([]entry, error) {
		entries, _ := decodeQueue(it) // A value that is no queue has no entry to remove.
		i := slices.Index(entries, q.self)
		if i < 0 {
			return nil, errUnchanged
		}
		return slices.Delete(entries, i, i+1), nil
	})
}

// leaveInBackground is leave for a waiter that has got the lock, and need not wait for that. It gives a channel that is
// closed when the waiter has left or has given that up, or nil if it has never entered.
func (q *queue) leaveInBackground(ctx context.Context) <-chan struct{} {
	if !q.inDoubt {
		return nil
	}
	left := make(chan struct{})
	go func() {
		defer close(left)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), grace)
		defer cancel()
		q.leave(ctx)
	}()
	return left
}

// update replaces the entries. Unless it is to renew the queue, it keeps the expiry. It repeats a write
// whose outcome is unknown, so a change must do no harm if it is made twice.
func (q *queue) update(ctx context.Context, renew bool, change func(kvstore.Item) ([]entry, error)) error {
	opts := []kvstore.PutOption{kvstore.Strong, kvstore.TTL(q.lease())}
	if !renew {
		opts = append(opts, kvstore.KeepTTL)
	}
	next := func(it kvstore.Item) ([]byte, error) {
		entries, err := change(it)
		switch {
		case err != nil:
			return nil, err
		case len(entries) == 0:
			return nil, kvstore.DeleteKey
		}
		return q.encode(entries), nil
	}
	for attempt := 0; ; attempt++ {
		_, err := q.lock.kv.Update(ctx, q.name, next, opts...)
		if kvstore.OutcomeOf(err) != kvstore.Unknown || attempt == repeats || ctx.Err() != nil {
			return err
		}
	}
}

// encode gives a value that no other write has, since its header names the writer and numbers the write.
func (q *queue) encode(entries []entry) []byte {
	value := append([]byte(queueHeader), q.lock.nextLine(0)...)
	for _, e := range entries {
		value = fmt.Appendf(value, "\n%d %s", e.ticket, e.contender)
	}
	return value
}

// decodeQueue refuses a value that never expires, since a dead waiter in it would block the lock for good.
func decodeQueue(it kvstore.Item) ([]entry, error) {
	if !it.Found() {
		return nil, nil
	}
	lines := strings.Split(string(it.Value), "\n")
	if !strings.HasPrefix(lines[0], queueHeader) || it.Expires.IsZero() {
		return nil, errNoQueue
	}
	entries := make([]entry, 0, len(lines))
	for _, line := range lines[1:] {
		number, contender, _ := strings.Cut(line, " ")
		ticket, err := strconv.ParseUint(number, 10, 64)
		if err != nil {
			return nil, errNoQueue
		}
		entries = append(entries, entry{ticket, contender})
	}
	return entries, nil
}
