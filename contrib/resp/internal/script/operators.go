package script

import (
	"fmt"
	"math"
	"strings"
)

// null is the value cjson.null.
type null struct{}

// maxChain bounds the metatables through which a key is sought.
const maxChain = 100

func isTrue(v any) bool {
	b, isBool := v.(bool)
	return b || (!isBool && v != nil)
}

func typeOf(v any) string {
	switch v.(type) {
	case nil:
		return "nil"
	case bool:
		return "boolean"
	case float64:
		return "number"
	case string:
		return "string"
	case *table:
		return "table"
	case *function:
		return "function"
	}
	return "userdata"
}

// display is what tostring makes of a value without a metatable.
func display(v any) string {
	switch v := v.(type) {
	case nil:
		return "nil"
	case float64:
		return formatNumber(v, 14)
	case string:
		return v
	case *table:
		return fmt.Sprintf("table: 0x%012x", v.id)
	case *function:
		return fmt.Sprintf("function: 0x%012x", v.id)
	case null:
		return "userdata: (nil)"
	}
	return fmt.Sprint(v)
}

// isText reports whether a value counts as a string.
func isText(v any) bool {
	switch v.(type) {
	case string, float64:
		return true
	}
	return false
}

// cString is what the functions of C see of a string.
func cString(s string) string {
	s, _, _ = strings.Cut(s, "\x00")
	return s
}

func (r *run) toNumber(v any) (n float64, ok bool) {
	if s, isString := v.(string); isString {
		r.scan(8 * len(s))
		return parseNumber(s)
	}
	n, ok = v.(float64)
	return n, ok
}

func metatableOf(v any) *table {
	switch v := v.(type) {
	case *table:
		return v.meta
	case string:
		return stringMetatable
	}
	return nil
}

// event gives a field of a value's metatable.
func (r *run) event(v, name any) any {
	if meta := metatableOf(v); meta != nil {
		return r.get(meta, name)
	}
	return nil
}

// byEvent leaves an operator to the metatable of one of its operands.
func (r *run) byEvent(name, a, b any) (result any, ok bool) {
	handler := r.event(a, name)
	if handler == nil {
		handler = r.event(b, name)
	}
	if handler == nil {
		return nil, false
	}
	return nth(r.call(handler, a, b), 0), true
}

func (r *run) wrongOperand(verb string, v any, from *site) {
	if from != nil && from.kind != "" {
		r.raise("attempt to %s %s '%s' (a %s value)", verb, from.kind, from.name, typeOf(v))
	}
	r.raise("attempt to %s a %s value", verb, typeOf(v))
}

// index is object[key].
func (r *run) index(object, key any, from *site) any {
	for range maxChain {
		t, isTable := object.(*table)
		if isTable {
			if v := r.get(t, key); v != nil {
				return v
			}
		}
		switch handler := r.event(object, "__index").(type) {
		case nil:
			if !isTable {
				r.wrongOperand("index", object, from)
			}
			return nil
		case *function:
			return nth(r.call(handler, object, key), 0)
		default:
			object = handler
			from = nil
		}
	}
	r.raise("loop in gettable")
	return nil
}

// assign is object[key] = value.
func (r *run) assign(object, key, value any, from *site) {
	for range maxChain {
		t, isTable := object.(*table)
		if !isTable {
			r.wrongOperand("index", object, from)
		}
		place := r.place(t, key)
		handler := r.event(t, "__newindex")
		if *place != nil || handler == nil {
			*place = value
			return
		}
		if _, ok := handler.(*function); ok {
			r.call(handler, t, key, value)
			return
		}
		object = handler
		from = nil
	}
	r.raise("loop in settable")
}

func (r *run) length(v any, from *site) any {
	switch v := v.(type) {
	case string:
		return float64(len(v))
	case *table:
		return float64(r.border(v))
	}
	r.wrongOperand("get length of", v, from)
	return nil
}

// An operator is one of arithmetic.
type operator struct {
	event any
	steps int // beyond the first
	apply func(x, y float64) float64
}

var (
	negation   = &operator{"__unm", 0, func(x, _ float64) float64 { return -x }}
	arithmetic = map[string]*operator{
		"+": {"__add", 0, func(x, y float64) float64 { return x + y }},
		"-": {"__sub", 0, func(x, y float64) float64 { return x - y }},
		"*": {"__mul", 0, func(x, y float64) float64 { return x * y }},
		"/": {"__div", 0, func(x, y float64) float64 { return x / y }},
		// The conversion keeps the compiler from fusing two operations, which would round differently.
		"%": {"__mod", 0, func(x, y float64) float64 { return x - float64(math.Floor(x/y)*y) }},
		"^": {"__pow", preciseSteps, power},
	}
)

func (r *run) calculate(o *operator, a, b any, aSite, bSite *site) any {
	x, isNumber := r.toNumber(a)
	if y, isToo := r.toNumber(b); isNumber && isToo {
		r.work(o.steps)
		return o.apply(x, y)
	}
	result, ok := r.byEvent(o.event, a, b)
	if !ok && isNumber {
		r.wrongOperand("perform arithmetic on", b, bSite)
	} else if !ok {
		r.wrongOperand("perform arithmetic on", a, aSite)
	}
	return result
}

// concatenate joins values from the right, as many at once as are strings. It overwrites all.
func (r *run) concatenate(all []any, sites []*site) any {
	for len(all) > 1 {
		first := len(all)
		last := len(all) - 1
		for first > 0 && isText(all[first-1]) {
			first--
		}
		if first < last {
			texts := make([]string, 0, 8)
			for _, v := range all[first:] {
				texts = append(texts, display(v))
				r.pay(len(texts[len(texts)-1]), 1)
			}
			all = append(all[:first], strings.Join(texts, ""))
			continue
		}
		joined, ok := r.byEvent("__concat", all[last-1], all[last])
		if !ok && isText(all[last-1]) {
			r.wrongOperand("concatenate", all[last], sites[last])
		} else if !ok {
			r.wrongOperand("concatenate", all[last-1], sites[last-1])
		}
		all = append(all[:last-1], joined)
	}
	return all[0]
}

var comparisons = map[string]func(r *run, a, b any) any{
	"==": func(r *run, a, b any) any { return r.equal(a, b) },
	"~=": func(r *run, a, b any) any { return !r.equal(a, b) },
	"<":  func(r *run, a, b any) any { return r.less(a, b, false) },
	">":  func(r *run, a, b any) any { return r.less(b, a, false) },
	"<=": func(r *run, a, b any) any { return r.less(a, b, true) },
	">=": func(r *run, a, b any) any { return r.less(b, a, true) },
}

// same is equality without metatables.
func (r *run) same(a, b any) bool {
	if x, ok := a.(string); ok {
		y, ok := b.(string)
		r.work(min(len(x), len(y)) / 256)
		return ok && x == y
	}
	return a == b
}

func (r *run) equal(a, b any) bool {
	if r.same(a, b) {
		return true
	}
	holds, _ := r.compareByEvent("__eq", a, b)
	return holds
}

func (r *run) less(a, b any, orEqual bool) bool {
	switch x := a.(type) {
	case float64:
		if y, ok := b.(float64); ok {
			return x < y || (orEqual && x == y)
		}
	case string:
		if y, ok := b.(string); ok {
			r.scan(min(len(x), len(y)))
			return x < y || (orEqual && x == y)
		}
	}
	if orEqual {
		if holds, ok := r.compareByEvent("__le", a, b); ok {
			return holds
		}
		if holds, ok := r.compareByEvent("__lt", b, a); ok {
			return !holds
		}
	} else if holds, ok := r.compareByEvent("__lt", a, b); ok {
		return holds
	}
	if typeOf(a) == typeOf(b) {
		r.raise("attempt to compare two %s values", typeOf(a))
	}
	r.raise("attempt to compare %s with %s", typeOf(a), typeOf(b))
	return false
}

// compareByEvent leaves a comparison to a function that both metatables have.
func (r *run) compareByEvent(name, a, b any) (holds, ok bool) {
	if _, isTable := a.(*table); !isTable {
		return false, false
	}
	handler := r.event(a, name)
	if handler == nil || !r.same(handler, r.event(b, name)) {
		return false, false
	}
	return isTrue(nth(r.call(handler, a, b), 0)), true
}
