package script

import (
	"context"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
)

// natives are functions of the library by their names.
type natives map[string]func(*frame) []any

// The library is read-only, as in Redis, so all runs share it.
var (
	sharedGlobals   *table
	stringMetatable *table
	nextFunction    *function
	nextInList      *function
)

// lackingGlobals are those of Redis that scripts do not get here.
var lackingGlobals = strings.Fields("__redis__err__handler cmsgpack collectgarbage coroutine gcinfo getfenv load loadstring newproxy os setfenv struct")

// lacking adds the functions that only Redis has in a table of the library. They stop the script, which
// would go another way than in Redis if it found nil there, or could catch their error.
func (n natives) lacking(table, names string) natives {
	all := maps.Clone(n)
	for name := range strings.FieldsSeq(names) {
		all[name] = func(f *frame) []any {
			f.stop(limit("kvstore has no function '" + table + "." + name + "'"))
			return nil
		}
	}
	return all
}

func init() {
	r := &run{ctx: context.Background(), lastID: 1 << 31}
	nextFunction, nextInList = &function{native: next, id: r.newID()}, &function{native: nextElement, id: r.newID()}
	texts := r.library(stringFunctions.lacking("string", "dump"), nil)
	stringMetatable = r.library(nil, map[string]any{"__index": texts})
	sharedGlobals = r.library(basicFunctions, map[string]any{
		"_VERSION": "Lua 5.1",
		"bit":      r.library(bitFunctions, nil),
		"cjson":    r.library(jsonFunctions.lacking("cjson", jsonSettings), map[string]any{"null": null{}, "_NAME": "cjson", "_VERSION": "2.1.0"}),
		"math":     r.library(mathFunctions, map[string]any{"pi": math.Pi, "huge": math.Inf(1)}),
		"redis":    r.library(redisFunctions.lacking("redis", "acl_check_cmd breakpoint debug set_repl setresp"), redisConstants),
		"string":   texts,
		"table":    r.library(listFunctions.lacking("table", "setn"), nil),
	})
	sharedGlobals.meta = r.library(natives{"__index": missingGlobal}, nil)
}

func (r *run) library(functions natives, values map[string]any) *table {
	t := r.newTable(0, 0)
	for _, name := range slices.Sorted(maps.Keys(functions)) {
		r.set(t, name, &function{native: functions[name], id: r.newID()})
	}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		r.set(t, name, values[name])
	}
	t.readOnly = true
	return t
}

// open gives the run its globals.
func (r *run) open(keys, args [][]byte) {
	r.random, r.globals = rand.Uint64(), r.newTable(0, len(sharedGlobals.nodes))
	for name, v := range r.entries(sharedGlobals, 0) {
		r.set(r.globals, name, v)
	}
	for i, all := range [][][]byte{keys, args} {
		t := r.newTable(0, 0)
		for j, s := range all {
			r.set(t, float64(j+1), r.toLua(string(s)))
		}
		r.set(r.globals, [...]string{"KEYS", "ARGV"}[i], t)
	}
	r.set(r.globals, "_G", r.globals)
	r.globals.meta = sharedGlobals.meta
	r.globals.readOnly = true
}

func missingGlobal(f *frame) []any {
	if !isText(f.arg(2)) {
		f.fail("Second argument to luaProtectedTableError must be a string or number")
	}
	name := cString(f.textAt(2))
	if slices.Contains(lackingGlobals, name) {
		f.stop(limit("kvstore has no global variable '" + name + "'"))
	}
	f.fail("Script attempted to access nonexistent global variable '%s'", name)
	return nil
}

var basicFunctions = natives{
	"assert": func(f *frame) []any {
		if isTrue(f.anyAt(1)) {
			return f.args
		}
		if f.arg(2) == nil {
			f.fail("assertion failed!")
		}
		f.fail("%s", cString(f.textAt(2)))
		return nil
	},
	"error": throwError,
	"getmetatable": func(f *frame) []any {
		if shown := f.event(f.anyAt(1), "__metatable"); shown != nil || metatableOf(f.arg(1)) == nil {
			return results(shown)
		}
		return results(metatableOf(f.arg(1)))
	},
	"ipairs": func(f *frame) []any { return results(nextInList, f.tableAt(1), 0.0) },
	"next":   next,
	"pairs":  func(f *frame) []any { return results(nextFunction, f.tableAt(1), nil) },
	"pcall": func(f *frame) []any {
		values, caught := f.try(f.anyAt(1), f.args[1:]...)
		if caught == nil {
			return append(results(true), values...)
		}
		if t, ok := caught.value.(*table); ok {
			if text := f.index(t, "err", nil); isText(text) {
				return results(false, text)
			}
		}
		return results(false, caught.value)
	},
	"rawequal": func(f *frame) []any { return results(f.same(f.anyAt(1), f.anyAt(2))) },
	"rawget":   func(f *frame) []any { return results(f.get(f.tableAt(1), f.anyAt(2))) },
	"rawset": func(f *frame) []any {
		f.set(f.tableAt(1), f.anyAt(2), f.anyAt(3))
		return f.args[:1]
	},
	"select": func(f *frame) []any {
		if s, _ := f.arg(1).(string); strings.HasPrefix(s, "#") {
			return results(float64(len(f.args) - 1))
		}
		i := min(f.intAt(1), len(f.args))
		if i < 0 {
			i += len(f.args)
		}
		f.check(i >= 1, 1, "index out of range")
		return slices.Clone(f.args[i:]) // or a few values would keep many in memory
	},
	"setmetatable": func(f *frame) []any {
		t := f.tableAt(1)
		meta, isTable := f.arg(2).(*table)
		f.check(isTable || (len(f.args) > 1 && f.arg(2) == nil), 2, "nil or table expected")
		if f.event(t, "__metatable") != nil {
			f.fail("cannot change a protected metatable")
		}
		f.checkWritable(t)
		t.meta = meta
		return f.args[:1]
	},
	"tonumber": toNumber,
	"tostring": func(f *frame) []any {
		if handler := f.event(f.anyAt(1), "__tostring"); handler != nil {
			return results(nth(f.call(handler, f.arg(1)), 0))
		}
		f.pay(1, slotBytes)
		return results(display(f.arg(1)))
	},
	"type":   func(f *frame) []any { return results(typeOf(f.anyAt(1))) },
	"unpack": unpack,
	"xpcall": func(f *frame) []any {
		handler := f.anyAt(2)
		values, caught := f.try(f.arg(1))
		if caught == nil {
			return append(results(true), values...)
		}
		values, caught = f.try(handler, caught.value)
		if caught != nil {
			f.stop(limit("the handler of an xpcall has failed"))
		}
		return results(false, nth(values, 0))
	},
}

func throwError(f *frame) []any {
	level := f.intOr(2, 1)
	if level <= 0 || !isText(f.arg(1)) {
		panic(thrown{f.arg(1)})
	}
	blamed := f.caller
	for ; blamed != nil && level > 1; blamed = blamed.caller {
		f.work(1)
		level -= 1 + blamed.replaced
	}
	if level < 1 { // that caller has left by a tail call
		blamed = nil
	}
	f.throw(blamed.position(), f.textAt(1))
	return nil
}

func next(f *frame) []any {
	t := f.tableAt(1)
	for key, value := range f.entries(t, f.placeAfter(t, f.arg(2))) {
		return results(key, value)
	}
	return results(nil)
}

func nextElement(f *frame) []any {
	i := f.intAt(2) + 1
	if v := f.at(f.tableAt(1), i); v != nil {
		return results(float64(i), v)
	}
	return nil
}

func toNumber(f *frame) []any {
	var n float64
	var ok bool
	if base := f.intOr(2, 10); base == 10 {
		n, ok = f.toNumber(f.anyAt(1))
	} else {
		s := f.textAt(1)
		f.check(base >= 2 && base <= 36, 2, "base out of range")
		f.scan(8 * len(s))
		n, ok = parseInBase(s, base)
	}
	if !ok {
		return results(nil)
	}
	return results(n)
}

func unpack(f *frame) []any {
	t := f.tableAt(1)
	first := f.intOr(2, 1)
	n := max(int64(f.intOr(3, f.border(t)))-int64(first)+1, 0)
	if n+int64(len(f.args)) > maxResults {
		f.fail("too many results to unpack")
	}
	f.work(int(n))
	all := make([]any, n)
	for i := range all {
		all[i] = f.at(t, first+i)
	}
	return all
}
