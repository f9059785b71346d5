package script

import (
	"fmt"
	"math"
	"strings"
)

// null is the value cjson.null.
type null struct{}

// maxMetatableChain limits the number of __index or __newindex tables that one table access follows.
const maxMetatableChain = 100

func isTruthy(v any) bool {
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

// toString formats v like Lua's tostring, ignoring metatables.
func toString(v any) string {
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

// isStringOrNumber reports whether Lua accepts v where it expects a string.
func isStringOrNumber(v any) bool {
	switch v.(type) {
	case string, float64:
		return true
	}
	return false
}

// truncateAtNUL returns s up to its first zero byte, which is all that a C function would see.
func truncateAtNUL(s string) string {
	s, _, _ = strings.Cut(s, "\x00")
	return s
}

func (r *interpreter) toNumber(v any) (n float64, ok bool) {
	if s, isString := v.(string); isString {
		r.chargeStepsForBytes(8 * len(s))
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

// metamethod returns the named field of v's metatable, or nil.
func (r *interpreter) metamethod(v, name any) any {
	if meta := metatableOf(v); meta != nil {
		return r.rawGet(meta, name)
	}
	return nil
}

// callBinaryMetamethod calls the named metamethod of a, or else of b. ok is false if neither has it.
func (r *interpreter) callBinaryMetamethod(name, a, b any) (result any, ok bool) {
	handler := r.metamethod(a, name)
	if handler == nil {
		handler = r.metamethod(b, name)
	}
	if handler == nil {
		return nil, false
	}
	return valueOrNil(r.call(handler, a, b), 0), true
}

func (r *interpreter) raiseOperandError(verb string, v any, from *sourceRef) {
	if from != nil && from.kind != "" {
		r.raise("attempt to %s %s '%s' (a %s value)", verb, from.kind, from.name, typeOf(v))
	}
	r.raise("attempt to %s a %s value", verb, typeOf(v))
}

// index evaluates object[key], following __index metamethods.
func (r *interpreter) index(object, key any, from *sourceRef) any {
	for range maxMetatableChain {
		t, isTable := object.(*table)
		if isTable {
			if v := r.rawGet(t, key); v != nil {
				return v
			}
		}
		switch handler := r.metamethod(object, "__index").(type) {
		case nil:
			if !isTable {
				r.raiseOperandError("index", object, from)
			}
			return nil
		case *function:
			return valueOrNil(r.call(handler, object, key), 0)
		default:
			object = handler
			from = nil
		}
	}
	r.raise("loop in gettable")
	return nil
}

// assign performs object[key] = value, following __newindex metamethods.
func (r *interpreter) assign(object, key, value any, from *sourceRef) {
	for range maxMetatableChain {
		t, isTable := object.(*table)
		if !isTable {
			r.raiseOperandError("index", object, from)
		}
		slot := r.findOrAddSlot(t, key)
		handler := r.metamethod(t, "__newindex")
		if *slot != nil || handler == nil {
			*slot = value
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

func (r *interpreter) length(v any, from *sourceRef) any {
	switch v := v.(type) {
	case string:
		return float64(len(v))
	case *table:
		return float64(r.listLength(v))
	}
	r.raiseOperandError("get length of", v, from)
	return nil
}

// An arithmeticOperator describes a Lua operator such as + or ^.
type arithmeticOperator struct {
	metamethod any
	// extraSteps is the operator's cost in addition to the one step that every operator is charged.
	extraSteps int
	apply      func(x, y float64) float64
}

var (
	negation   = &arithmeticOperator{"__unm", 0, func(x, _ float64) float64 { return -x }}
	arithmetic = map[string]*arithmeticOperator{
		"+": {"__add", 0, func(x, y float64) float64 { return x + y }},
		"-": {"__sub", 0, func(x, y float64) float64 { return x - y }},
		"*": {"__mul", 0, func(x, y float64) float64 { return x * y }},
		"/": {"__div", 0, func(x, y float64) float64 { return x / y }},
		// The conversion keeps the compiler from fusing two operations, which would round differently.
		"%": {"__mod", 0, func(x, y float64) float64 { return x - float64(math.Floor(x/y)*y) }},
		"^": {"__pow", preciseMathSteps, power},
	}
)

func (r *interpreter) applyArithmetic(o *arithmeticOperator, a, b any, aSite, bSite *sourceRef) any {
	x, xIsNumber := r.toNumber(a)
	if y, yIsNumber := r.toNumber(b); xIsNumber && yIsNumber {
		r.chargeSteps(o.extraSteps)
		return o.apply(x, y)
	}
	result, ok := r.callBinaryMetamethod(o.metamethod, a, b)
	if !ok && xIsNumber {
		r.raiseOperandError("perform arithmetic on", b, bSite)
	} else if !ok {
		r.raiseOperandError("perform arithmetic on", a, aSite)
	}
	return result
}

// concatenate joins the values from right to left, handling each run of strings and numbers at once. It overwrites
// the slice.
func (r *interpreter) concatenate(all []any, sites []*sourceRef) any {
	for len(all) > 1 {
		first := len(all)
		last := len(all) - 1
		for first > 0 && isStringOrNumber(all[first-1]) {
			first--
		}
		if first < last {
			texts := make([]string, 0, 8)
			for _, v := range all[first:] {
				texts = append(texts, toString(v))
				r.chargeMemory(len(texts[len(texts)-1]), 1)
			}
			all = append(all[:first], strings.Join(texts, ""))
			continue
		}
		joined, ok := r.callBinaryMetamethod("__concat", all[last-1], all[last])
		if !ok && isStringOrNumber(all[last-1]) {
			r.raiseOperandError("concatenate", all[last], sites[last])
		} else if !ok {
			r.raiseOperandError("concatenate", all[last-1], sites[last-1])
		}
		all = append(all[:last-1], joined)
	}
	return all[0]
}

var comparisons = map[string]func(r *interpreter, a, b any) any{
	"==": func(r *interpreter, a, b any) any { return r.equal(a, b) },
	"~=": func(r *interpreter, a, b any) any { return !r.equal(a, b) },
	"<":  func(r *interpreter, a, b any) any { return r.less(a, b, false) },
	">":  func(r *interpreter, a, b any) any { return r.less(b, a, false) },
	"<=": func(r *interpreter, a, b any) any { return r.less(a, b, true) },
	">=": func(r *interpreter, a, b any) any { return r.less(b, a, true) },
}

// rawEqual reports whether a equals b, ignoring metatables.
func (r *interpreter) rawEqual(a, b any) bool {
	if x, ok := a.(string); ok {
		y, ok := b.(string)
		r.chargeSteps(min(len(x), len(y)) / 256)
		return ok && x == y
	}
	return a == b
}

func (r *interpreter) equal(a, b any) bool {
	if r.rawEqual(a, b) {
		return true
	}
	holds, _ := r.compareByMetamethod("__eq", a, b)
	return holds
}

func (r *interpreter) less(a, b any, orEqual bool) bool {
	switch x := a.(type) {
	case float64:
		if y, ok := b.(float64); ok {
			return x < y || (orEqual && x == y)
		}
	case string:
		if y, ok := b.(string); ok {
			r.chargeStepsForBytes(min(len(x), len(y)))
			return x < y || (orEqual && x == y)
		}
	}
	if orEqual {
		if holds, ok := r.compareByMetamethod("__le", a, b); ok {
			return holds
		}
		if holds, ok := r.compareByMetamethod("__lt", b, a); ok {
			return !holds
		}
	} else if holds, ok := r.compareByMetamethod("__lt", a, b); ok {
		return holds
	}
	if typeOf(a) == typeOf(b) {
		r.raise("attempt to compare two %s values", typeOf(a))
	}
	r.raise("attempt to compare %s with %s", typeOf(a), typeOf(b))
	return false
}

// compareByMetamethod compares two tables with the named metamethod. ok is false unless both have the same
// metamethod.
func (r *interpreter) compareByMetamethod(name, a, b any) (holds, ok bool) {
	if _, isTable := a.(*table); !isTable {
		return false, false
	}
	handler := r.metamethod(a, name)
	if handler == nil || !r.rawEqual(handler, r.metamethod(b, name)) {
		return false, false
	}
	return isTruthy(valueOrNil(r.call(handler, a, b), 0)), true
}
