//go:build system || invariants

package defaults

import (
	"fmt"

	"example.com/kvstore/crdt"
)

// A rule is the sequential specification of a call: its effect on a value when no other call interferes.
type rule func(o *op, v value) effect

// An effect is the result of applying a rule.
type effect struct {
	answer string
	writes bool
	next   value // the new value, if writes is set
	// keepsVersion is set if conditions and causal writes do not count the write as a change.
	keepsVersion bool
	// refusesSiblings is set if the call answers wrongType instead when the key has several values.
	refusesSiblings bool
}

func answers(answer string) effect { return effect{answer: answer} }
func writes(next value, answer string) effect {
	return effect{answer: answer, writes: true, next: next}
}

// These are the answers of Go and HTTP calls that return no value.
const (
	done      = "ok"
	refused   = "refused"
	notFound  = "not found"
	wrongType = "wrong type"
)

// look is the rule for reading a whole item. The model checks the item separately, through op.saw.
func look(*op, value) effect { return answers(done) }

func refuse(*op, value) effect { return answers(refused) }

func put(o *op, v value) effect { return writes(o.plainValue(o.text, v), done) }

// plainValue returns the value with which a Put or Update replaces v.
func (o *op) plainValue(text string, v value) value {
	next := value{content: content{kind: plain, text: text}, expiry: o.expiry()}
	if o.keepsTTL && v.kind != absent {
		next.expiry = v.expiry
	}
	return next
}

func remove(*op, value) effect { return writes(value{}, done) }

// ifAbsent makes a rule conditional on the key having no value.
func ifAbsent(then rule) rule {
	return func(o *op, v value) effect {
		if v.kind != absent {
			return answers(refused)
		}
		return then(o, v)
	}
}

// ifPresent makes a rule conditional on the key having a value.
func ifPresent(then rule) rule {
	return func(o *op, v value) effect {
		if v.kind == absent {
			return answers(refused)
		}
		return then(o, v)
	}
}

// successor returns the value that an Update writes. The result always reveals which value the Update read.
func successor(c content, delta int64) string {
	if n, ok := c.number(); ok {
		return fmt.Sprint(n + delta)
	}
	return fmt.Sprintf("%v+%d", c, delta)
}

func update(o *op, v value) effect {
	text := successor(v.content, o.delta)
	return writes(o.plainValue(text, v), text)
}

func updateExisting(o *op, v value) effect {
	if v.kind == absent {
		return answers(notFound)
	}
	return update(o, v)
}

func touch(o *op, v value) effect {
	if v.kind == absent {
		return answers(notFound)
	}
	v.expiry = o.expiry()
	return effect{answer: done, writes: true, next: v, keepsVersion: true}
}

// ofNumbers restricts a rule to absent keys and to values that package typed decodes as numbers.
func ofNumbers(then rule) rule {
	return func(o *op, v value) effect {
		if _, ok := v.number(); !ok || v.kind == counter {
			return answers(wrongType)
		}
		return then(o, v)
	}
}

// readText is the rule for a read that returns only the value.
func readText(_ *op, v value) effect {
	if v.kind == absent {
		return answers(notFound)
	}
	return answers(v.String())
}

// ofKind restricts a rule to absent keys and to values of kind k. A plain number serves as a counter.
func ofKind(k kind, then rule) rule {
	return func(o *op, v value) effect {
		if v.kind == absent || v.kind == k {
			return then(o, v)
		}
		n, isNumber := v.number()
		if k != counter || !isNumber {
			return answers(wrongType)
		}
		v.content = content{kind: counter, count: n, counts: true}
		e := then(o, v)
		e.refusesSiblings = true
		return e
	}
}

// reading returns the rule for reading a counter, set or map.
func reading(k kind, tell func(*op, value) any) rule {
	return ofKind(k, func(o *op, v value) effect {
		return answers(fmt.Sprint(tell(o, v)))
	})
}

func itsCount(_ *op, v value) any    { return v.count }
func itsElements(_ *op, v value) any { return v.elements }
func itsRegister(_ *op, v value) any { return v.text }
func itsContent(_ *op, v value) any  { return v.content }
func hasElement(o *op, v value) any  { return v.elements.has(o.asked) }

// changing returns the rule for changing a counter, set or map.
func changing(k kind, change func(*op, *value)) rule {
	return ofKind(k, func(o *op, v value) effect {
		next := v
		next.kind = k
		change(o, &next)
		if v.kind == absent && next.empty() {
			return answers(done)
		}
		if next.empty() && o.ttl == 0 && !v.expiry.isSet() {
			return writes(value{}, done)
		}
		refills := v.empty() && !next.empty()
		if o.ttl != 0 && (!o.keepsTTL || !v.expiry.isSet() || refills) {
			next.expiry = o.expiry()
		}
		return writes(next, done)
	})
}

// telling wraps the rule for a change so that it answers with the resulting value.
func telling(change rule, tell func(*op, value) any) rule {
	return func(o *op, v value) effect {
		e := change(o, v)
		if e.answer == done {
			e.answer = fmt.Sprint(tell(o, e.next))
		}
		return e
	}
}

func addDelta(o *op, v *value) {
	if o.request == "" || !v.requests.has(o.request) {
		v.count, v.counts, v.requests = v.count+o.delta, true, v.requests.with(o.request)
	}
}

func changeElements(o *op, v *value) { v.elements = v.elements.without(o.removed).with(o.added) }
func assignRegister(o *op, v *value) { v.text = o.text }

func assignCount(o *op, v *value) { v.count, v.counts = crdt.ParseCount([]byte(o.text)) }

// removeField returns a change that removes the map's field of kind k.
func removeField(k crdt.Kind) func(*op, *value) {
	return func(_ *op, v *value) {
		switch k {
		case crdt.CounterKind:
			v.count, v.counts, v.requests = 0, false, ""
		case crdt.SetKind:
			v.elements = ""
		default:
			v.text = ""
		}
	}
}
