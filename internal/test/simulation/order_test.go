//go:build system || invariants

package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
)

// inOneOrder checks that majority-level calls are linearizable, unless the key also has weaker writes. Each write
// must take effect exactly once, or at most once if its outcome is unknown.
func inOneOrder(s *sim, ops []*op, broken func(*op, string)) {
	if ops[0].key.loose {
		return
	}
	writers := writersOf(ops)
	var ordered []*op
	for _, o := range ops {
		if o.name == toldByWatch && writers[o.saw.value] != nil {
			o.start = min(writers[o.saw.value].start, o.end)
		}
		if o.majority() && !o.lagging && (o.saw != nil || o.changes() && o.mayAct()) {
			ordered = append(ordered, o)
		}
	}
	o, held := firstOutOfOrder(ordered, s.margin())
	if o != nil {
		ordered = append(ordered, s.secondEffects(ordered)...)
		o, held = firstOutOfOrder(ordered, s.margin())
	}
	if o != nil {
		broken(o, "no order of the calls explains this one; before it the key can have "+held+culprit(ordered, o, s.margin()))
	}
}

// culprit describes a call that would explain the violation if it had taken effect twice, or returns "".
func culprit(ops []*op, out *op, m margin) string {
	suspects := slices.DeleteFunc(slices.Clone(ops), func(o *op) bool { return !o.changes() || !o.acknowledged() || o.start > out.end })
	for _, o := range slices.Backward(suspects[max(0, len(suspects)-20):]) {
		echo := *o
		echo.echo = true
		if next, _ := firstOutOfOrder(append(slices.Clone(ops), &echo), m); next == nil || next.end > out.end {
			return fmt.Sprintf(". It seems that a call %q took effect twice:\n%v\n", o.name, o)
		}
	}
	return ""
}

// A cell is the state of a register.
type cell struct {
	value string
	dated *op // the call that set the TTL, if any
}

// after returns the states that o can produce from the given cell at any moment up to now, allowing for expiry.
func (m margin) after(o *op, held cell, now time.Duration) (next []cell) {
	if held.dated == nil || o.start <= m.latest(held.dated) {
		next = m.apply(o, held, next)
	}
	switch {
	case held.dated == nil:
	case o.saw != nil && o.level != kvstore.Strong && o.saw.value == "":
		// A read below Strong evaluates expiry when its last answer arrives, and its verdict does not bind other
		// calls.
		if m.earliest(held.dated) <= o.end {
			next = append(next, held)
		}
	case m.earliest(held.dated) <= now:
		next = m.apply(o, cell{}, next)
	}
	return next
}

// apply appends to next the states that o can produce from the given cell.
func (m margin) apply(o *op, met cell, next []cell) []cell {
	if o.saw != nil && m.shows(met, o.saw) {
		next = append(next, met)
	}
	if o.touch && met.value != "" {
		next = append(next, cell{met.value, o})
	}
	for _, w := range o.effective() {
		switch {
		case w.over != nil && !m.shows(met, w.over):
		case w.value == "":
			next = append(next, cell{})
		case o.keepTTL:
			next = append(next, cell{w.value, met.dated})
		case o.ttl != 0:
			next = append(next, cell{w.value, o})
		default:
			next = append(next, cell{value: w.value})
		}
	}
	return next
}

func (m margin) shows(c cell, seen *sight) bool {
	switch {
	case c.value != seen.value:
		return false
	case seen.undated:
		return true
	case c.dated == nil || seen.expires == 0:
		return c.dated == nil && seen.expires == 0
	}
	return m.earliest(c.dated) <= seen.expires && seen.expires <= m.latest(c.dated)
}

// A prefix represents all orders of the calls so far that end in the same state and include the same open calls.
type prefix struct {
	cell
	has bits
}

// bits is a set of open calls, identified by their indexes in search.open.
type bits [16]uint64

func (b *bits) get(i int) bool { return b[i/64]&(1<<(i%64)) != 0 }
func (b *bits) set(i int)      { b[i/64] |= 1 << (i % 64) }
func (b *bits) clear(i int)    { b[i/64] &^= 1 << (i % 64) }

// A search walks a history in time order, and linearizes a call only when the end of a call requires it (Lowe,
// "Testing for linearizability"). Porcupine is unsuitable because it tries all subsets of the open calls, which
// here include hundreds of reads and many writes of unknown outcome.
type search struct {
	margin
	open           []*op // the calls in progress; nil marks a free slot
	reads, unknown bits
	now            time.Duration
}

// firstOutOfOrder returns the first call that cannot be linearized, and the values that the key could hold at that
// point.
func firstOutOfOrder(ops []*op, m margin) (*op, string) {
	begins := slices.SortedStableFunc(slices.Values(ops), func(a, b *op) int { return cmp.Compare(a.start, b.start) })
	ends := slices.SortedStableFunc(slices.Values(ops), func(a, b *op) int { return cmp.Compare(a.end, b.end) })
	s, prefixes := search{margin: m}, []prefix{{}}
	for _, o := range ends {
		if !o.acknowledged() {
			continue
		}
		for ; len(begins) > 0 && begins[0].start <= o.end; begins = begins[1:] {
			s.begin(begins[0])
		}
		longer := s.finish(o, prefixes)
		if len(longer) == 0 {
			var held []string
			for _, p := range prefixes {
				held = append(held, cmp.Or(p.value, "nothing"))
			}
			slices.Sort(held)
			return o, strings.Join(slices.Compact(held), " or ")
		}
		prefixes = longer
	}
	return nil, ""
}

func (s *search) begin(o *op) {
	i := slices.Index(s.open, nil)
	if i < 0 {
		i, s.open = len(s.open), append(s.open, nil)
	}
	s.open[i] = o
	if o.saw != nil {
		s.reads.set(i)
	}
	if !o.acknowledged() {
		s.unknown.set(i)
	}
}

// finish extends each prefix with open calls until it includes o.
func (s *search) finish(o *op, prefixes []prefix) (done []prefix) {
	s.now = o.end
	place, seen := slices.Index(s.open, o), map[prefix][]bits{}
	var queue []prefix
	visit := func(p prefix) {
		p = s.withReads(p)
		class := s.classOf(p)
		if !slices.ContainsFunc(seen[class], func(has bits) bool { return s.covers(&has, &p.has) }) {
			seen[class] = append(seen[class], p.has)
			queue = append(queue, p)
		}
	}
	for _, p := range prefixes {
		visit(p)
	}
	for ; len(queue) > 0; queue = queue[1:] {
		p := queue[0]
		if p.has.get(place) {
			p.has.clear(place)
			done = append(done, p)
			continue
		}
		if o.echo {
			done = append(done, p)
		}
		for i, next := range s.open {
			if next == nil || p.has.get(i) {
				continue
			}
			for _, c := range s.after(next, p.cell, s.now) {
				longer := prefix{c, p.has}
				longer.has.set(i)
				visit(longer)
			}
		}
	}
	s.open[place] = nil
	s.reads.clear(place)
	return done
}

// withReads adds to p every open read that matches its state. This is safe because such reads do not constrain
// later calls.
func (s *search) withReads(p prefix) prefix {
	for i, o := range s.open {
		if s.reads.get(i) && !p.has.get(i) && slices.Contains(s.after(o, p.cell, s.now), p.cell) {
			p.has.set(i)
		}
	}
	return p
}

// classOf reduces p to its state and its acknowledged writes. Only prefixes of the same class can cover each other.
func (s *search) classOf(p prefix) prefix {
	for i := range p.has {
		p.has[i] &^= s.reads[i] | s.unknown[i]
	}
	return p
}

// covers reports whether every continuation of q is also valid after p, given equal states. That holds if p has the
// same acknowledged writes, all of q's reads, and no additional writes of unknown outcome.
func (s *search) covers(p, q *bits) bool {
	for i := range (len(s.open) + 63) / 64 {
		onlyP, onlyQ := p[i]&^q[i], q[i]&^p[i]
		if onlyP&^s.reads[i] != 0 || onlyQ&^s.unknown[i] != 0 {
			return false
		}
	}
	return true
}
