package script

import (
	"context"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
)

// nativeFunctions maps the names of Lua library functions to their Go implementations.
type nativeFunctions map[string]func(*frame) []any

// The Lua library is read-only, as in Redis, so all script runs share it.
var (
	sharedGlobals   *table
	stringMetatable *table
	nextFunction    *function
	ipairsIterator  *function
)

// unsupportedGlobals lists the globals that Redis provides to scripts but this package does not.
var unsupportedGlobals = strings.Fields("__redis__err__handler cmsgpack collectgarbage coroutine gcinfo " +
	"getfenv load loadstring newproxy os setfenv struct")

// withUnsupportedStubs returns a copy of n with stubs for the named functions, which only Redis implements. Calling a
// stub aborts the script. With a nil function or a catchable error, the script could silently behave differently
// than in Redis.
func (n nativeFunctions) withUnsupportedStubs(table, names string) nativeFunctions {
	all := maps.Clone(n)
	for name := range strings.FieldsSeq(names) {
		all[name] = func(f *frame) []any {
			f.abort(limitError("kvstore has no function '" + table + "." + name + "'"))
			return nil
		}
	}
	return all
}

func init() {
	r := &interpreter{ctx: context.Background(), lastID: 1 << 31}
	nextFunction = &function{native: luaNext, id: r.newID()}
	ipairsIterator = &function{native: ipairsNext, id: r.newID()}
	texts := r.newLibraryTable(stringFunctions.withUnsupportedStubs("string", "dump"), nil)
	stringMetatable = r.newLibraryTable(nil, map[string]any{"__index": texts})
	sharedGlobals = r.newLibraryTable(basicFunctions, map[string]any{
		"_VERSION": "Lua 5.1",
		"bit":      r.newLibraryTable(bitFunctions, nil),
		"cjson": r.newLibraryTable(jsonFunctions.withUnsupportedStubs("cjson", jsonSettings),
			map[string]any{"null": null{}, "_NAME": "cjson", "_VERSION": "2.1.0"}),
		"math": r.newLibraryTable(mathFunctions, map[string]any{"pi": math.Pi, "huge": math.Inf(1)}),
		"redis": r.newLibraryTable(redisFunctions.withUnsupportedStubs("redis", "acl_check_cmd breakpoint debug set_repl setresp"),
			redisConstants),
		"string": texts,
		"table":  r.newLibraryTable(tableFunctions.withUnsupportedStubs("table", "setn"), nil),
	})
	sharedGlobals.meta = r.newLibraryTable(nativeFunctions{"__index": raiseMissingGlobal}, nil)
}

func (r *interpreter) newLibraryTable(functions nativeFunctions, values map[string]any) *table {
	t := r.newTable(0, 0)
	for _, name := range slices.Sorted(maps.Keys(functions)) {
		r.rawSet(t, name, &function{native: functions[name], id: r.newID()})
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		r.rawSet(t, name, values[name])
	}
	t.readOnly = true
	return t
}

// initGlobals creates the table of globals, including KEYS and ARGV, and seeds math.random.
func (r *interpreter) initGlobals(keys, args [][]byte) {
	r.random = rand.Uint64()
	r.globals = r.newTable(0, len(sharedGlobals.nodes))
	for name, v := range r.entries(sharedGlobals, 0) {
		r.rawSet(r.globals, name, v)
	}
	for i, all := range [][][]byte{keys, args} {
		t := r.newTable(0, 0)
		for j, s := range all {
			r.rawSet(t, float64(j+1), r.toLua(string(s)))
		}
		r.rawSet(r.globals, [...]string{"KEYS", "ARGV"}[i], t)
	}
	r.rawSet(r.globals, "_G", r.globals)
	r.globals.meta = sharedGlobals.meta
	r.globals.readOnly = true
}

func raiseMissingGlobal(f *frame) []any {
	if !isStringOrNumber(f.arg(2)) {
		f.raiseAtCaller("Second argument to luaProtectedTableError must be a string or number")
	}
	name := truncateAtNUL(f.stringArg(2))
	if slices.Contains(unsupportedGlobals, name) {
		f.abort(limitError("kvstore has no global variable '" + name + "'"))
	}
	f.raiseAtCaller("Script attempted to access nonexistent global variable '%s'", name)
	return nil
}

var basicFunctions = nativeFunctions{
	"assert": func(f *frame) []any {
		if isTruthy(f.requiredArg(1)) {
			return f.args
		}
		if f.arg(2) == nil {
			f.raiseAtCaller("assertion failed!")
		}
		f.raiseAtCaller("%s", truncateAtNUL(f.stringArg(2)))
		return nil
	},
	"error": luaError,
	"getmetatable": func(f *frame) []any {
		if shown := f.metamethod(f.requiredArg(1), "__metatable"); shown != nil || metatableOf(f.arg(1)) == nil {
			return results(shown)
		}
		return results(metatableOf(f.arg(1)))
	},
	"ipairs": func(f *frame) []any { return results(ipairsIterator, f.tableArg(1), 0.0) },
	"next":   luaNext,
	"pairs":  func(f *frame) []any { return results(nextFunction, f.tableArg(1), nil) },
	"pcall": func(f *frame) []any {
		values, caught := f.protectedCall(f.requiredArg(1), f.args[1:]...)
		if caught == nil {
			return append(results(true), values...)
		}
		if t, ok := caught.value.(*table); ok {
			if text := f.index(t, "err", nil); isStringOrNumber(text) {
				return results(false, text)
			}
		}
		return results(false, caught.value)
	},
	"rawequal": func(f *frame) []any { return results(f.rawEqual(f.requiredArg(1), f.requiredArg(2))) },
	"rawget":   func(f *frame) []any { return results(f.rawGet(f.tableArg(1), f.requiredArg(2))) },
	"rawset": func(f *frame) []any {
		f.rawSet(f.tableArg(1), f.requiredArg(2), f.requiredArg(3))
		return f.args[:1]
	},
	"select": func(f *frame) []any {
		if s, _ := f.arg(1).(string); strings.HasPrefix(s, "#") {
			return results(float64(len(f.args) - 1))
		}
		i := min(f.intArg(1), len(f.args))
		if i < 0 {
			i += len(f.args)
		}
		f.checkArg(i >= 1, 1, "index out of range")
		// Clone the slice so that a few results do not keep all arguments in memory.
		return slices.Clone(f.args[i:])
	},
	"setmetatable": func(f *frame) []any {
		t := f.tableArg(1)
		meta, isTable := f.arg(2).(*table)
		f.checkArg(isTable || (len(f.args) > 1 && f.arg(2) == nil), 2, "nil or table expected")
		if f.metamethod(t, "__metatable") != nil {
			f.raiseAtCaller("cannot change a protected metatable")
		}
		f.checkWritable(t)
		t.meta = meta
		return f.args[:1]
	},
	"tonumber": luaToNumber,
	"tostring": func(f *frame) []any {
		if handler := f.metamethod(f.requiredArg(1), "__tostring"); handler != nil {
			return results(valueOrNil(f.call(handler, f.arg(1)), 0))
		}
		f.chargeMemory(1, slotBytes)
		return results(toString(f.arg(1)))
	},
	"type":   func(f *frame) []any { return results(typeOf(f.requiredArg(1))) },
	"unpack": luaUnpack,
	"xpcall": func(f *frame) []any {
		handler := f.requiredArg(2)
		values, caught := f.protectedCall(f.arg(1))
		if caught == nil {
			return append(results(true), values...)
		}
		values, caught = f.protectedCall(handler, caught.value)
		if caught != nil {
			f.abort(limitError("the xpcall error handler failed"))
		}
		return results(false, valueOrNil(values, 0))
	},
}

func luaError(f *frame) []any {
	level := f.optionalIntArg(2, 1)
	if level <= 0 || !isStringOrNumber(f.arg(1)) {
		panic(thrownError{f.arg(1)})
	}
	blamed := f.caller
	for ; blamed != nil && level > 1; blamed = blamed.caller {
		f.chargeSteps(1)
		level -= 1 + blamed.tailCalls
	}
	if level < 1 {
		// The frame at the requested level was replaced by a tail call.
		blamed = nil
	}
	f.throw(blamed.errorPrefix(), f.stringArg(1))
	return nil
}

func luaNext(f *frame) []any {
	t := f.tableArg(1)
	for key, value := range f.entries(t, f.positionAfter(t, f.arg(2))) {
		return results(key, value)
	}
	return results(nil)
}

func ipairsNext(f *frame) []any {
	i := f.intArg(2) + 1
	if v := f.rawGetIndex(f.tableArg(1), i); v != nil {
		return results(float64(i), v)
	}
	return nil
}

func luaToNumber(f *frame) []any {
	var n float64
	var ok bool
	if base := f.optionalIntArg(2, 10); base == 10 {
		n, ok = f.toNumber(f.requiredArg(1))
	} else {
		s := f.stringArg(1)
		f.checkArg(base >= 2 && base <= 36, 2, "base out of range")
		f.chargeStepsForBytes(8 * len(s))
		n, ok = parseInBase(s, base)
	}
	if !ok {
		return results(nil)
	}
	return results(n)
}

func luaUnpack(f *frame) []any {
	t := f.tableArg(1)
	first := f.optionalIntArg(2, 1)
	n := max(int64(f.optionalIntArg(3, f.listLength(t)))-int64(first)+1, 0)
	if n+int64(len(f.args)) > maxResults {
		f.raiseAtCaller("too many results to unpack")
	}
	f.chargeSteps(int(n))
	all := make([]any, n)
	for i := range all {
		all[i] = f.rawGetIndex(t, first+i)
	}
	return all
}
