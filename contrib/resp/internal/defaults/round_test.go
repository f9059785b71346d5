//go:build system || invariants

package defaults

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
)

// A round tests one key. Its callers make calls from a few rows of the call table, called the cast.
type round struct {
	*simulation
	key     string
	group   kvstore.Group // the key's group, if any
	cast    []*row
	first   kind // the kind of the key's initial value
	fate    fate
	callers []*caller

	favourite int           // the node that takes all calls, or anyNode
	patience  time.Duration // the timeout of a call; Redis commands use the server's timeout

	// mu guards the fields below and each caller's toldVersion, which lock renewals also use.
	mu       sync.Mutex
	history  history
	begunOps int
	causal   int   // the number of causal writes
	drawn    int64 // unique numbers so far
	unknowns int   // the number of writes of unknown outcome
}

const (
	nameInGroup = "k"
	anyNode     = -1
	// Callers stop at these limits, because Porcupine's running time grows steeply with each count.
	maxOps, maxUnknowns, maxCausal = 40, 4, 3
)

// A fate is what happens to a key's initial value before the callers start.
type fate string

const (
	stays         fate = "that stays"
	expiresLate   fate = "that expires in an hour"
	aboutToExpire fate = "that is about to expire"
	justExpired   fate = "that has just expired"
	deleted       fate = "that was deleted"
)

func (s *simulation) newRound(cast []*row) *round {
	d := s.dice
	r := &round{simulation: s, key: fmt.Sprintf("k%02d", len(s.rounds)), cast: cast}
	if slices.ContainsFunc(cast, func(r *row) bool { return r.needs == groupKey }) {
		r.group = kvstore.Group(r.key)
		r.key = r.group.Key(nameInGroup)
	}
	if d.oneIn(2) {
		r.cast = append(r.cast, oneOf(d, swaps...))
	}
	r.first = oneOf(d, oneOf(d, cast...).suits, oneOf(d, absent, plain, counter, counter, set, record))
	r.fate = oneOf(d, stays, stays, stays, expiresLate, aboutToExpire, justExpired, justExpired, deleted)
	if r.first == absent && d.oneIn(2) { // The key has no value, but has had one.
		r.first, r.fate = oneOf(d, plain, plain, counter, set, record), oneOf(d, justExpired, deleted)
	}
	r.favourite = anyNode
	if !d.oneIn(3) { // Calls share a ballot only if they come through one node.
		r.favourite = d.IntN(s.nodes)
	}
	r.patience = time.Second + 20*s.pace
	r.history.disturbed = s.faults != nil
	if s.faults != nil {
		r.patience = oneOf(d, 3*s.pace, 200*time.Millisecond, r.patience, r.patience)
	}
	s.rounds = append(s.rounds, r)
	return r
}

func (r *round) String() string {
	if r.first == absent {
		return kvstore.QuoteKey(r.key) + ", which begins without a value"
	}
	return fmt.Sprintf("%s, which begins with %s %s", kvstore.QuoteKey(r.key), firstWrites[r.first], r.fate)
}

func (r *round) unique() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drawn++
	return r.drawn
}

func (r *round) full() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.history.ops) >= maxOps || r.unknowns >= maxUnknowns || r.causal >= maxCausal
}

func (r *round) markOf(o *op) marks {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.history.markOf(o)
}

// firstWrites name the values that a key can begin with.
var firstWrites = map[kind]string{plain: "a plain value", counter: "a counter", set: "a set", record: "a map"}

// prepare writes the key's initial value and creates a caller for each row in r.cast. Callers that need a version
// read the key.
func (r *round) prepare(d dice) {
	if r.first != absent {
		r.giveFirstValue(r.newCaller(d))
	}
	ready := time.Now().Add(r.preparation() + time.Millisecond)
	var reading sync.WaitGroup
	for _, own := range r.cast {
		c := r.newCaller(d.fork())
		c.own, r.callers = own, append(r.callers, c)
		if own.needs == knownVersion {
			reading.Go(c.read)
		}
	}
	reading.Wait()
	time.Sleep(time.Until(ready))
}

// preparation returns the time needed to write the initial value and let the callers read it, if nothing fails.
func (r *round) preparation() time.Duration {
	return (4 * r.pace).Truncate(time.Millisecond) + time.Millisecond
}

// swaps lists the rows whose writes are conditional on a version. Only these few rows test that versions are
// correct, so half of the rounds get an extra one.
var swaps = slices.DeleteFunc(slices.Clone(table), func(r *row) bool { return r.needs != knownVersion || r.class != strongWrite })

func (r *round) giveFirstValue(c *caller) {
	c.call(&row{name: "the first write", class: strongWrite, way: onNode, run: writeFirst})
	if r.fate == deleted {
		c.call(named(oneOf(c.dice, "DB.Delete", "DB.Delete Strong")))
	}
}

func writeFirst(o *op) {
	switch o.fate {
	case expiresLate:
		o.ttl = o.longTTL()
	case aboutToExpire:
		o.ttl = o.preparation() + o.shortTTL()
	case justExpired:
		o.ttl = o.preparation()
	}
	var expiry kvstore.PutOption = kvstore.Default
	if o.ttl != 0 {
		expiry = kvstore.TTL(o.ttl)
	}
	switch db := o.host.db; o.first {
	case plain:
		o.class, o.rule = plainWrite, put
		o.wrote(db.Put(o.ctx, o.key, o.newValue(), expiry))
	case counter:
		o.rule = changing(counter, addDelta)
		o.ended(db.Counter(o.key).Add(o.ctx, o.newDelta(), expiry))
	case set:
		o.rule = changing(set, changeElements)
		o.ended(db.Set(o.key).Add(o.ctx, o.toAdd(), expiry))
	case record:
		o.rule = changing(record, addDelta)
		o.ended(db.Map(o.key).Counter(counterField).Add(o.ctx, o.newDelta(), o.requestID(), expiry))
	}
}

// play starts all callers together so that their calls collide. Each caller then makes a few more calls from
// r.cast.
func (r *round) play(d dice) {
	var callers sync.WaitGroup
	spread, pause := oneOf(d, 0, r.delay/10, r.delay/2), oneOf(d, 0, r.delay, 2*r.pace)
	for _, c := range r.callers {
		callers.Go(func() {
			defer c.hangUp()
			time.Sleep(c.dice.upTo(spread))
			c.call(c.own)
			for range 1 + c.dice.IntN(3) {
				time.Sleep(c.dice.upTo(pause))
				if !r.full() {
					c.call(oneOf(c.dice, c.own, oneOf(c.dice, r.cast...)))
				}
			}
		})
	}
	callers.Wait()
}

// forgetUnheard discards the results of ops that ended after their host had crashed.
func (r *round) forgetUnheard() {
	for _, o := range r.history.ops {
		usesItsVersion := func(later *op) bool { return later.basis&o.mark != 0 }
		switch {
		case o.host == nil || o.end < o.host.crashed:
		case o.outcome == answered && slices.ContainsFunc(r.history.ops, usesItsVersion):
			// Keep the result, because a later op used its version.
		case o.start > o.host.crashed:
			o.outcome, o.answer = notApplied, "the node is down"
		default:
			o.outcome, o.answer, o.follows = unknown, "the node has crashed", 0
		}
	}
}
