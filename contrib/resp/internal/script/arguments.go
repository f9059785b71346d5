package script

import "math"

// Library functions use the methods in this file to read their arguments, which are numbered from 1. The error
// messages match Lua's, because a script can catch and compare them.

func (f *frame) arg(i int) any { return valueOrNil(f.args, i-1) }

func (f *frame) raiseBadArgument(i int, reason string) {
	name := "?"
	if f.callSite != nil && f.callSite.kind != "" {
		name = f.callSite.name
		if f.callSite.kind == "method" {
			i--
		}
	}
	if i == 0 {
		f.raiseAtCaller("calling '%s' on bad self (%s)", name, reason)
	}
	f.raiseAtCaller("bad argument #%d to '%s' (%s)", i, name, reason)
}

func (f *frame) checkArg(ok bool, i int, reason string) {
	if !ok {
		f.raiseBadArgument(i, reason)
	}
}

func (f *frame) checkArgType(ok bool, i int, want string) {
	if !ok && i > len(f.args) {
		f.raiseBadArgument(i, want+" expected, got no value")
	} else if !ok {
		f.raiseBadArgument(i, want+" expected, got "+typeOf(f.arg(i)))
	}
}

func (f *frame) requiredArg(i int) any {
	f.checkArg(i <= len(f.args), i, "value expected")
	return f.arg(i)
}

func (f *frame) tableArg(i int) *table {
	t, ok := f.arg(i).(*table)
	f.checkArgType(ok, i, "table")
	return t
}

func (f *frame) functionArg(i int) *function {
	called, ok := f.arg(i).(*function)
	f.checkArgType(ok, i, "function")
	return called
}

func (f *frame) stringArg(i int) string {
	f.checkArgType(isStringOrNumber(f.arg(i)), i, "string")
	return toString(f.arg(i))
}

func (f *frame) numberArg(i int) float64 {
	n, ok := f.toNumber(f.arg(i))
	f.checkArgType(ok, i, "number")
	return n
}

// intArg returns argument i truncated to its low 32 bits, like a C int.
func (f *frame) intArg(i int) int { return int(int32(truncateToInt64(f.numberArg(i)))) }

func (f *frame) optionalIntArg(i, fallback int) int {
	if f.arg(i) == nil {
		return fallback
	}
	return f.intArg(i)
}

// optionalPositionArg returns argument i as a position in s. A negative argument counts from the end.
func (f *frame) optionalPositionArg(i int, s string, fallback int) int {
	n := int64(fallback)
	if f.arg(i) != nil {
		n = truncateToInt64(f.numberArg(i))
	}
	if n < 0 {
		n += int64(len(s)) + 1
	}
	return int(min(max(n, 0), math.MaxInt32))
}

// results builds the result list of a library function.
func results(values ...any) []any { return values }
