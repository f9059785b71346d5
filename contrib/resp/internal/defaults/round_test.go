package defaults

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
)

// A round is one key, on which some callers make the calls of a cast.
type round struct {
	*simulation
	key     string
	group   kvstore.Group // of the key, if any
	cast    []*row
	first   kind // of the value that the key begins with
	fate    fate
	callers []*caller

	favourite int           // the node that takes all calls, or anyNode
	patience  time.Duration // of a call, but for those of Redis, which has its own

	// mu guards the rest, and the versions of the callers, which the renewals of a lock use too.
	mu       sync.Mutex
	history  history
	begunOps int
	causal   int   // writes of that class
	drawn    int64 // unique numbers so far
	unknowns int   // writes with that outcome
}

const (
	nameInGroup = "k"
	anyNode     = -1
	// Porcupine's work grows steeply with these, so callers stop at them.
	maxOps, maxUnknowns, maxCausal = 40, 4, 3
)

// A fate is what happens to the first value of a key before the callers come.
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

// prepare gives the key its first value, and makes a caller for each row of the cast. Those that need a version read it.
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

// preparation is the time in which a key gets its first value and its callers read that, if nothing fails.
func (r *round) preparation() time.Duration {
	return (4 * r.pace).Truncate(time.Millisecond) + time.Millisecond
}

// swaps are the rows that write on condition of a version. They are few, and only they show what a version is worth. So
// half of the rounds get one beside their cast.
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

// play has the callers begin their own calls together, so that these meet. Each goes on with a few calls of any row of the cast.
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

// forgetUnheard takes the results from the ops that ended after their host had crashed.
func (r *round) forgetUnheard() {
	for _, o := range r.history.ops {
		usesItsVersion := func(later *op) bool { return later.basis&o.mark != 0 }
		switch {
		case o.host == nil || o.end < o.host.crashed:
		case o.outcome == answered && slices.ContainsFunc(r.history.ops, usesItsVersion): // Its caller has heard it.
		case o.start > o.host.crashed:
			o.outcome, o.answer = notApplied, "the node is down"
		default:
			o.outcome, o.answer, o.follows = unknown, "the node has crashed", 0
		}
	}
}
