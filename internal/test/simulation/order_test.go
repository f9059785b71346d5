package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
)

// inOneOrder: the calls at a majority of a key that is not loose are linearizable, each write taking
// effect once, or at most once if its outcome is unknown.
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

// culprit tells of a call that would explain why one is out of order, by taking effect twice.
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

// A cell is what a register holds.
type cell struct {
	value string
	dated *op // the call that gave it its TTL, if any
}

// after gives what an op can make of a cell at some moment up to now.
func (m margin) after(o *op, held cell, now time.Duration) (next []cell) {
	if held.dated == nil || o.start <= m.latest(held.dated) {
		next = m.apply(o, held, next)
	}
	switch {
	case held.dated == nil:
	case o.saw != nil && o.level != kvstore.Strong && o.saw.value == "":
		// A plain read judges expiry for itself and not for others, when it has its last answer.
		if m.earliest(held.dated) <= o.end {
			next = append(next, held)
		}
	case m.earliest(held.dated) <= now:
		next = m.apply(o, cell{}, next)
	}
	return next
}

// apply appends what an op makes of the cell that it meets.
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

// A prefix stands for all orders of the calls so far that leave one cell, and have the same calls
// among those that are still open.
type prefix struct {
	cell
	has bits
}

// bits are a set of open calls, by their places.
type bits [16]uint64

func (b *bits) get(i int) bool { return b[i/64]&(1<<(i%64)) != 0 }
func (b *bits) set(i int)      { b[i/64] |= 1 << (i % 64) }
func (b *bits) clear(i int)    { b[i/64] &^= 1 << (i % 64) }

// A search goes through a history by its time, and orders a call only when its end forces that (Lowe,
// "Testing for linearizability"). Porcupine would do for a few calls at once, but it tries all subsets
// of those that are open, and here hundreds of reads and many unknown outcomes are.
type search struct {
	margin
	open           []*op // by place; nil is free
	reads, unknown bits
	now            time.Duration
}

// firstOutOfOrder gives the first call at whose end no order is left, and what the key can hold then.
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

// finish extends the prefixes by open calls until they have o.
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

// withReads adds the open reads that fit, since they take nothing from later calls.
func (s *search) withReads(p prefix) prefix {
	for i, o := range s.open {
		if s.reads.get(i) && !p.has.get(i) && slices.Contains(s.after(o, p.cell, s.now), p.cell) {
			p.has.set(i)
		}
	}
	return p
}

// classOf leaves of a prefix what all have in common that can cover it: its cell, and its acknowledged writes.
func (s *search) classOf(p prefix) prefix {
	for i := range p.has {
		p.has[i] &^= s.reads[i] | s.unknown[i]
	}
	return p
}

// covers reports whether all that can follow q can follow p, which has the same cell: p has the same
// acknowledged writes, no fewer reads, and has used up no more writes of unknown outcome.
func (s *search) covers(p, q *bits) bool {
	for i := range (len(s.open) + 63) / 64 {
		onlyP, onlyQ := p[i]&^q[i], q[i]&^p[i]
		if onlyP&^s.reads[i] != 0 || onlyQ&^s.unknown[i] != 0 {
			return false
		}
	}
	return true
}
