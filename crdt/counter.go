package crdt

import (
	"cmp"
	"hash/maphash"
	"math"
	"math/bits"
	"slices"

	"example.com/kvstore/vclock"
)

// Limits of request ids.
const (
	// MaxRequests is how many request ids a counter remembers, the newest.
	MaxRequests = 256
	// MaxRequestBytes bounds one id.
	MaxRequestBytes = 64
)

// A counter holds one total per actor, and the newest request ids.
//
// An actor's next total replaces its previous one, so a counter grows with the number
// of actors and not of increments. Only a total that has no room for an increment stays, beside
// a new one.
//
// A request is included in its actor's total, and its id is kept to detect retries. If
// two actors counted the same id concurrently, the smallest dot wins: value subtracts
// each duplicate until its actor corrects its own total. Forgetting an id that was
// counted once does not change the value, so any replica may do it at any time.
//
// The totals of ended actors stay until one actor adds them to its own. Its context
// covers them, so they disappear from every state that merges with it. See
// State.TakeOver.
type counter struct {
	totals   []actorTotal
	requests []countedRequest
}

// A actorTotal is what one actor has counted.
type actorTotal struct {
	dot vclock.Dot
	n   int64
}

func (t actorTotal) itemDot() vclock.Dot      { return t.dot }
func (t actorTotal) compare(u actorTotal) int { return cmp.Compare(t.n, u.n) }

// A countedRequest is one that was counted.
type countedRequest struct {
	dot   vclock.Dot
	id    string
	delta int64
}

func (r countedRequest) itemDot() vclock.Dot { return r.dot }
func (r countedRequest) compare(s countedRequest) int {
	return cmp.Or(cmp.Compare(r.id, s.id), cmp.Compare(r.delta, s.delta))
}

// mergeCounters merges two counters. The request ids of ballots stay with the total that has counted them. The other side
// may claim their dots by a ballot that has lost, and without its id a request would count again.
func mergeCounters(a counter, seenA mergeContext, b counter, seenB mergeContext) counter {
	totals := mergeItems(a.totals, seenA, b.totals, seenB)
	requests, lostA, lostB := mergeByDots(a.requests, seenA, b.requests, seenB)
	prevails := func(one, other counter) bool {
		return slices.ContainsFunc(totals, func(t actorTotal) bool {
			return t.dot.Strong() && slices.Contains(one.totals, t) && !slices.Contains(other.totals, t)
		})
	}
	switch {
	case !seenA.lostBallots:
	case prevails(a, b):
		requests = insertAll(requests, lostA)
	case prevails(b, a):
		requests = insertAll(requests, lostB)
	}
	return counter{totals, requests}
}

// value is the count.
func (c *counter) value() int128 { return c.valueWithoutDuplicates(c.duplicates()) }

// valueWithoutDuplicates is value for a caller that has the counter's repeats.
func (c *counter) valueWithoutDuplicates(duplicates []duplicateRequest) int128 {
	var sum int128
	for _, t := range c.totals {
		sum.add(t.n)
	}
	for _, r := range duplicates {
		sum.sub(c.requests[r.again].delta)
	}
	return sum
}

// A duplicateRequest is the place of a request whose id an earlier one has, and the place of the first with that id.
type duplicateRequest struct{ first, again int }

// duplicates gives them in the order of the requests. Only changes that were made apart leave any.
func (c *counter) duplicates() []duplicateRequest {
	if len(c.requests) < 2 { // The search has a large frame, which would make the stack grow.
		return nil
	}
	return c.findDuplicates()
}

var idSeed = maphash.MakeSeed()

// findDuplicates is part of each change, so it uses a table with linear probing on the stack instead of a map.
func (c *counter) findDuplicates() (found []duplicateRequest) {
	var usual [4 * MaxRequests]int32
	table := usual[:] // It holds places plus one, and is at most half full.
	if 2*len(c.requests) > len(table) {
		table = make([]int32, 2<<bits.Len(uint(len(c.requests))))
	}
	mask := uint64(len(table) - 1)
	for i, r := range c.requests {
		slot := maphash.String(idSeed, r.id) & mask
		for table[slot] != 0 && c.requests[table[slot]-1].id != r.id {
			slot = (slot + 1) & mask
		}
		if table[slot] == 0 {
			table[slot] = int32(i + 1)
		} else {
			found = append(found, duplicateRequest{int(table[slot] - 1), i})
		}
	}
	return found
}

// add counts delta under dot d, unless the request was counted before; "" is none.
// A count that is beyond an int64 already may be brought back. What ended reports it takes
// over, unless it is nil or that would be too much for one actor.
func (c counter) add(d vclock.Dot, delta int64, id string, ended func(vclock.Dot) bool) (counter, error) {
	var own int128
	var totals []actorTotal
	for _, t := range c.totals {
		if t.dot.Actor == d.Actor || (ended != nil && ended(t.dot)) {
			own.add(t.n)
		} else {
			totals = append(totals, t)
		}
	}
	known := id != "" && slices.ContainsFunc(c.requests, func(r countedRequest) bool { return r.id == id })
	requests := c.requests
	duplicates := c.duplicates()
	if id != "" || len(duplicates) > 0 {
		requests = append(make([]countedRequest, 0, len(requests)+1), requests...)
	}
	for _, at := range slices.Backward(duplicates) {
		r := requests[at.again]
		if r.dot.Actor == d.Actor || (ended != nil && ended(r.dot) && !hasTotal(totals, r.dot.Actor)) {
			own.sub(r.delta) // it is in this actor's count, so nobody else does
			requests = slices.Delete(requests, at.again, at.again+1)
		}
	}
	if !known {
		own.add(delta)
		if id != "" {
			requests = slices.Insert(requests, insertionIndex(requests, d), countedRequest{d, id, delta})
		}
	}
	n, err := own.int64()
	next := counter{insert(totals, actorTotal{d, n}), requests}
	switch {
	case err != nil && ended != nil:
		return c.add(d, delta, id, nil)
	case err != nil && known:
		next = c.addInSeparateTotal(d, 0, "")
	case err != nil:
		next = c.addInSeparateTotal(d, delta, id)
	}
	if len(duplicates) > 0 { // Otherwise there are still none, since a known id is not added.
		duplicates = next.duplicates()
	}
	sum := next.valueWithoutDuplicates(duplicates)
	if _, err := sum.int64(); err != nil && !known && sum.negative() == (delta < 0) {
		return counter{}, err
	}
	return next.trimRequests(duplicates), nil
}

// addInSeparateTotal counts delta for an actor whose count is beyond an int64, as it can be while others count
// the other way. The new total takes in those of the actor's totals that fit. Repeated requests
// stay, and value goes on subtracting them.
func (c counter) addInSeparateTotal(d vclock.Dot, delta int64, id string) counter {
	next := counter{requests: c.requests}
	n := delta
	for _, t := range c.totals {
		sum := n + t.n
		if wrapped := sum < n != (t.n < 0); wrapped || t.dot.Actor != d.Actor {
			next.totals = append(next.totals, t)
		} else {
			n = sum
		}
	}
	next.totals = insert(next.totals, actorTotal{d, n})
	if id != "" {
		next.requests = insert(next.requests, countedRequest{d, id, delta})
	}
	return next
}

// hasTotal reports whether an actor's count is among totals.
func hasTotal(totals []actorTotal, actor uint64) bool {
	return slices.ContainsFunc(totals, func(t actorTotal) bool { return t.dot.Actor == actor })
}

// trimRequests drops the oldest requests beyond MaxRequests that were counted once.
func (c counter) trimRequests(duplicates []duplicateRequest) counter {
	over := len(c.requests) - MaxRequests
	if over <= 0 {
		return c
	}
	if len(duplicates) == 0 {
		c.requests = c.requests[over:]
		return c
	}
	countedTwice := make([]bool, len(c.requests))
	for _, r := range duplicates {
		countedTwice[r.first], countedTwice[r.again] = true, true
	}
	kept := make([]countedRequest, 0, len(c.requests))
	for i, r := range c.requests {
		if over > 0 && !countedTwice[i] {
			over--
			continue
		}
		kept = append(kept, r)
	}
	c.requests = kept
	return c
}

// int128 is a sum that does not overflow: hi and lo in two's complement.
type int128 struct{ hi, lo uint64 }

func (x *int128) add(n int64) {
	var carry uint64
	x.lo, carry = bits.Add64(x.lo, uint64(n), 0)
	x.hi, _ = bits.Add64(x.hi, uint64(n>>63), carry)
}

func (x *int128) sub(n int64) {
	var borrow uint64
	x.lo, borrow = bits.Sub64(x.lo, uint64(n), 0)
	x.hi, _ = bits.Sub64(x.hi, uint64(n>>63), borrow)
}

func (x *int128) negative() bool { return int64(x.hi) < 0 }

func (x *int128) int64() (int64, error) {
	switch {
	case x.hi == 0 && x.lo <= math.MaxInt64, x.hi == math.MaxUint64 && x.lo > math.MaxInt64:
		return int64(x.lo), nil
	}
	return 0, ErrOverflow
}

// Count is the value of a counter; 0 for a state that was never changed. It fails
// with ErrOverflow when what was counted apart is together beyond an int64, until enough
// is counted down.
func (s State) Count() (int64, error) {
	sum := s.store.counter.value()
	return sum.int64()
}
