package crdt

import (
	"cmp"
	"hash/maphash"
	"math"
	"math/bits"
	"slices"

	"example.com/kvstore/vclock"
)

// These constants limit the request IDs with which a counter detects retried increments.
const (
	// MaxRequests is the number of most recent request IDs that a counter remembers.
	MaxRequests = 256
	// MaxRequestBytes is the maximum length of a request ID.
	MaxRequestBytes = 64
)

// A counter is a CRDT counter. It holds one total per actor, and the IDs of the newest requests.
//
// An actor's new total replaces its previous total, so the size grows with the number of actors, not of increments.
// An actor starts an additional total only to avoid an overflow.
//
// Request IDs detect retries. If two actors counted the same request concurrently, the increment with the smallest
// dot wins. Reads subtract the duplicate until the actor that counted it corrects its total. Any replica may forget
// the ID of a request that was counted only once, because that leaves the value unchanged.
//
// When an actor will never write again, a live actor may add the old total to its own (State.TakeOver). Merging
// then removes the old total from the other replicas.
type counter struct {
	totals   []actorIncrementSum
	requests []incrementWithID
}

// An actorIncrementSum is the sum of one actor's increments.
type actorIncrementSum struct {
	dot vclock.Dot
	n   int64
}

func (t actorIncrementSum) itemDot() vclock.Dot             { return t.dot }
func (t actorIncrementSum) compare(u actorIncrementSum) int { return cmp.Compare(t.n, u.n) }

// An incrementWithID records an increment with a request ID, so that a retry can be detected.
type incrementWithID struct {
	dot   vclock.Dot
	id    string
	delta int64
}

func (r incrementWithID) itemDot() vclock.Dot { return r.dot }
func (r incrementWithID) compare(s incrementWithID) int {
	return cmp.Or(cmp.Compare(r.id, s.id), cmp.Compare(r.delta, s.delta))
}

// mergeCounters merges two counters.
//
// A total that survives the merge must keep its request IDs, or a retried increment would count twice. After a
// failed Paxos proposal, the IDs of Paxos writes can wrongly appear to have been removed. So if the total of the
// Paxos writes is taken from only one of the counters, that counter's IDs are restored too.
func mergeCounters(a counter, seenA causalContext, b counter, seenB causalContext) counter {
	totals := mergeItems(a.totals, seenA, b.totals, seenB)
	requests, droppedA, droppedB := mergeByDots(a.requests, seenA, b.requests, seenB)
	prevails := func(one, other counter) bool {
		return slices.ContainsFunc(totals, func(t actorIncrementSum) bool {
			return t.dot.Strong() && slices.Contains(one.totals, t) && !slices.Contains(other.totals, t)
		})
	}
	switch {
	case !seenA.mayHaveLosingBallots:
	case prevails(a, b):
		requests = insertAllByDot(requests, droppedA)
	case prevails(b, a):
		requests = insertAllByDot(requests, droppedB)
	}
	return counter{totals, requests}
}

// value returns the counter's value.
func (c *counter) value() int128 { return c.valueWithoutDuplicates(c.duplicateRequests()) }

// valueWithoutDuplicates returns the counter's value, corrected for the given increments that were counted twice.
func (c *counter) valueWithoutDuplicates(duplicates []duplicateRequest) int128 {
	var sum int128
	for _, t := range c.totals {
		sum.add(t.n)
	}
	for _, r := range duplicates {
		sum.sub(c.requests[r.repeatIndex].delta)
	}
	return sum
}

// A duplicateRequest holds the indexes of two requests with the same ID: the first such request and a later one.
type duplicateRequest struct{ firstIndex, repeatIndex int }

// duplicateRequests returns the requests that were counted more than once, in order. Only concurrent mutations create
// duplicates.
func (c *counter) duplicateRequests() []duplicateRequest {
	if len(c.requests) < 2 {
		// Fewer than two requests cannot contain a duplicate. Returning early also avoids the large stack frame of
		// findDuplicates.
		return nil
	}
	return c.findDuplicates()
}

var idSeed = maphash.MakeSeed()

// findDuplicates finds the requests that share an ID. It runs on every mutation, so it uses a linear-probing hash
// table on the stack instead of a map.
func (c *counter) findDuplicates() (found []duplicateRequest) {
	var usual [4 * MaxRequests]int32
	// Each used slot holds a request's index plus one. The table is at most half full.
	table := usual[:]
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

// add returns the counter with delta added, using d as the ID of the mutation. It adds nothing if the optional
// requestID has already been counted. A counter outside the int64 range accepts a delta that moves it back towards
// that range.
//
// actorEnded, if not nil, identifies the actors that will never write again. Their totals are moved into the total
// of d's actor, unless that would overflow.
func (c counter) add(d vclock.Dot, delta int64, requestID string, actorEnded func(vclock.Dot) bool) (counter, error) {
	var own int128
	var totals []actorIncrementSum
	for _, t := range c.totals {
		if t.dot.Actor == d.Actor || (actorEnded != nil && actorEnded(t.dot)) {
			own.add(t.n)
		} else {
			totals = append(totals, t)
		}
	}
	known := requestID != "" && slices.ContainsFunc(c.requests, func(r incrementWithID) bool { return r.id == requestID })
	requests := c.requests
	duplicates := c.duplicateRequests()
	if requestID != "" || len(duplicates) > 0 {
		requests = append(make([]incrementWithID, 0, len(requests)+1), requests...)
	}
	for _, at := range slices.Backward(duplicates) {
		r := requests[at.repeatIndex]
		if r.dot.Actor == d.Actor || (actorEnded != nil && actorEnded(r.dot) && !hasTotalForActor(totals, r.dot.Actor)) {
			// Two actors counted this request, and the extra increment is part of this actor's total. Take it out.
			own.sub(r.delta)
			requests = slices.Delete(requests, at.repeatIndex, at.repeatIndex+1)
		}
	}
	if !known {
		own.add(delta)
		if requestID != "" {
			requests = slices.Insert(requests, insertionIndex(requests, d), incrementWithID{d, requestID, delta})
		}
	}
	n, err := own.int64()
	next := counter{insertByDot(totals, actorIncrementSum{d, n}), requests}
	switch {
	case err != nil && actorEnded != nil:
		return c.add(d, delta, requestID, nil)
	case err != nil && known:
		next = c.addAvoidingOverflow(d, 0, "")
	case err != nil:
		next = c.addAvoidingOverflow(d, delta, requestID)
	}
	if len(duplicates) > 0 {
		// Refresh the list of requests that were counted twice, because the loop above may have corrected some.
		duplicates = next.duplicateRequests()
	}
	sum := next.valueWithoutDuplicates(duplicates)
	if _, err := sum.int64(); err != nil && !known && sum.isNegative() == (delta < 0) {
		return counter{}, err
	}
	return next.dropOldestRequestIDs(duplicates), nil
}

// addAvoidingOverflow starts another running total for d's actor, because adding delta to the existing total would
// overflow. The counter as a whole may still fit in an int64, if other totals have the opposite sign.
//
// Unlike add, it does not correct the totals for requests that were counted twice. Reads still subtract those
// duplicates.
func (c counter) addAvoidingOverflow(d vclock.Dot, delta int64, requestID string) counter {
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
	next.totals = insertByDot(next.totals, actorIncrementSum{d, n})
	if requestID != "" {
		next.requests = insertByDot(next.requests, incrementWithID{d, requestID, delta})
	}
	return next
}

// hasTotalForActor reports whether totals has an entry for the given actor.
func hasTotalForActor(totals []actorIncrementSum, actor uint64) bool {
	return slices.ContainsFunc(totals, func(t actorIncrementSum) bool { return t.dot.Actor == actor })
}

// dropOldestRequestIDs drops the oldest request IDs beyond MaxRequests. It keeps the IDs that were counted more
// than once, because reads need them to subtract the duplicates.
func (c counter) dropOldestRequestIDs(duplicates []duplicateRequest) counter {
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
		countedTwice[r.firstIndex] = true
		countedTwice[r.repeatIndex] = true
	}
	kept := make([]incrementWithID, 0, len(c.requests))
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

// int128 is a 128-bit two's complement integer, used to sum int64 values without overflow.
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

func (x *int128) isNegative() bool { return int64(x.hi) < 0 }

func (x *int128) int64() (int64, error) {
	switch {
	case x.hi == 0 && x.lo <= math.MaxInt64, x.hi == math.MaxUint64 && x.lo > math.MaxInt64:
		return int64(x.lo), nil
	}
	return 0, ErrOverflow
}

// Count returns the value of a counter, or 0 for the zero State. Concurrent increments can add up to a value
// outside the int64 range. Count then returns ErrOverflow until later increments bring the value back.
func (s State) Count() (int64, error) {
	sum := s.store.counter.value()
	return sum.int64()
}
