package defaults

import (
	"fmt"

	"example.com/kvstore/crdt"
)

// A rule says what a call does to the one value that it meets, if nothing else happens meanwhile.
type rule func(o *op, v value) effect

// An effect is what a rule gives.
type effect struct {
	answer string
	writes bool
	next   value // if it writes
	// keepsVersion says that the write is no change for conditions and causal writes.
	keepsVersion bool
}

func answers(answer string) effect { return effect{answer: answer} }
func writes(next value, answer string) effect {
	return effect{answer: answer, writes: true, next: next}
}

// These are the answers of Go's calls and of HTTP that tell no value.
const (
	done      = "ok"
	refused   = "refused"
	notFound  = "not found"
	wrongType = "wrong type"
)

// look is the rule of a read of the whole item. The model compares what that has seen.
func look(*op, value) effect { return answers(done) }

func refuse(*op, value) effect { return answers(refused) }

func put(o *op, v value) effect { return writes(o.plainValue(o.text, v), done) }

// plainValue is what a put or an Update makes in the place of v.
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

// successor is the value that an Update makes. It always tells what the Update has met.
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

func touch(o *op, v value) effect {
	if v.kind == absent {
		return answers(notFound)
	}
	v.expiry = o.expiry()
	return effect{answer: done, writes: true, next: v, keepsVersion: true}
}

// ofNumbers restricts a rule to the values that package typed decodes as numbers, or to none.
func ofNumbers(then rule) rule {
	return func(o *op, v value) effect {
		if _, ok := v.number(); !ok || v.kind == counter {
			return answers(wrongType)
		}
		return then(o, v)
	}
}

// readText is the rule of a read that tells the value and nothing else.
func readText(_ *op, v value) effect {
	if v.kind == absent {
		return answers(notFound)
	}
	return answers(v.String())
}

// reading gives the rule of a read of a counter, set or map.
func reading(k kind, tell func(*op, value) any) rule {
	return func(o *op, v value) effect {
		if v.kind != absent && v.kind != k {
			return answers(wrongType)
		}
		return answers(fmt.Sprint(tell(o, v)))
	}
}

func itsCount(_ *op, v value) any    { return v.count }
func itsElements(_ *op, v value) any { return v.elements }
func itsRegister(_ *op, v value) any { return v.text }
func itsContent(_ *op, v value) any  { return v.content }
func hasElement(o *op, v value) any  { return v.elements.has(o.asked) }

// changing gives the rule of a change of a counter, set or map.
func changing(k kind, change func(*op, *value)) rule {
	return func(o *op, v value) effect {
		if v.kind != absent && v.kind != k {
			return answers(wrongType)
		}
		next := v
		next.kind = k
		change(o, &next)
		if v.kind == absent && next.empty() {
			return answers(done)
		}
		if next.empty() {
			return writes(value{}, done)
		}
		if o.ttl != 0 && !(o.keepsTTL && v.expiry.isSet()) {
			next.expiry = o.expiry()
		}
		return writes(next, done)
	}
}

// telling has a change answer with what it has made.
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

// removeField gives the change that removes a map's field of one kind.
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
