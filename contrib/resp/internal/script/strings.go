package script

import (
	"slices"
	"strings"
)

var stringFunctions = nativeFunctions{
	"byte":    stringByte,
	"char":    stringChar,
	"find":    func(f *frame) []any { return findOrMatch(f, true) },
	"format":  stringFormat,
	"gfind":   gmatch,
	"gmatch":  gmatch,
	"gsub":    gsub,
	"len":     func(f *frame) []any { return results(float64(len(f.stringArg(1)))) },
	"lower":   newStringEditingBuiltin(caseConverter('A', 'a')),
	"match":   func(f *frame) []any { return findOrMatch(f, false) },
	"rep":     stringRep,
	"reverse": newStringEditingBuiltin(slices.Reverse),
	"sub": func(f *frame) []any {
		s := f.stringArg(1)
		// The start position is required, so raise an error if it is missing.
		f.numberArg(2)
		return results(substring(s, f.optionalPositionArg(2, s, 1), f.optionalPositionArg(3, s, -1)))
	},
	"upper": newStringEditingBuiltin(caseConverter('a', 'A')),
}

func substring(s string, first, last int) string {
	first = max(first, 1)
	last = min(last, len(s))
	if first > last {
		return ""
	}
	return s[first-1 : last]
}

func stringByte(f *frame) []any {
	s := f.stringArg(1)
	first := f.optionalPositionArg(2, s, 1)
	s = substring(s, first, f.optionalPositionArg(3, s, first))
	if len(s)+len(f.args) > maxResults {
		f.raiseAtCaller("stack overflow (string slice too long)")
	}
	f.chargeSteps(len(s))
	all := make([]any, len(s))
	for i := range all {
		all[i] = float64(s[i])
	}
	return all
}

func stringChar(f *frame) []any {
	f.chargeMemory(len(f.args), 1)
	b := make([]byte, len(f.args))
	for i := range b {
		code := f.intArg(i + 1)
		f.checkArg(code >= 0 && code <= 255, i+1, "invalid value")
		b[i] = byte(code)
	}
	return results(string(b))
}

func newStringEditingBuiltin(edit func([]byte)) func(*frame) []any {
	return func(f *frame) []any {
		s := f.stringArg(1)
		f.chargeMemory(len(s), 1)
		b := []byte(s)
		edit(b)
		return results(string(b))
	}
}

// caseConverter returns a function that changes the case of ASCII letters in place.
func caseConverter(fromLetterA, toLetterA byte) func([]byte) {
	return func(b []byte) {
		for i, c := range b {
			if c-fromLetterA < 26 {
				b[i] = c - fromLetterA + toLetterA
			}
		}
	}
}

func stringRep(f *frame) []any {
	s := f.stringArg(1)
	n := max(f.intArg(2), 0)
	f.chargeMemory(n, len(s))
	return results(strings.Repeat(s, n))
}

// newMatcher returns a matcher for the text and pattern in the first two arguments. As in Lua 5.1, a zero byte ends
// the pattern.
func newMatcher(f *frame) *matcher {
	m := &matcher{frame: f, text: f.stringArg(1), pattern: truncateAtNUL(f.stringArg(2))}
	f.chargeStepsForBytes(len(m.pattern))
	return m
}

// findOrMatch implements string.find if isFind is set, and string.match otherwise.
func findOrMatch(f *frame, isFind bool) []any {
	m := newMatcher(f)
	from := min(max(f.optionalPositionArg(3, m.text, 1)-1, 0), len(m.text))
	if isFind && (isTruthy(f.arg(4)) || !strings.ContainsAny(m.pattern, "^$*+?.([%-")) {
		plain := f.stringArg(2)
		i := strings.Index(m.text[from:], plain)
		if i < 0 {
			f.chargeStepsForBytes(len(m.text) - from)
			return results(nil)
		}
		f.chargeStepsForBytes(i + len(plain))
		return results(float64(from+i+1), float64(from+i+len(plain)))
	}
	m.pattern, m.anchored = strings.CutPrefix(m.pattern, "^")
	switch {
	case !m.search(from):
		return results(nil)
	case !isFind:
		return m.captureValues()
	case len(m.captures) == 0:
		return results(float64(m.start+1), float64(m.end))
	}
	return append(results(float64(m.start+1), float64(m.end)), m.captureValues()...)
}

func gmatch(f *frame) []any {
	f.chargeMemory(2, objectBytes)
	m := newMatcher(f)
	from := 0
	// Clear the frame, or the iterator would keep the whole call stack in memory.
	m.frame = nil
	return results(&function{id: f.newID(), native: func(f *frame) []any {
		m.frame = f
		defer func() { m.frame = nil }()
		if !m.search(from) {
			return nil
		}
		from = max(m.end, m.start+1)
		return m.captureValues()
	}})
}

func gsub(f *frame) []any {
	m := newMatcher(f)
	b := stringBuilder{run: f.interpreter}
	replacement := f.arg(3)
	m.pattern, m.anchored = strings.CutPrefix(m.pattern, "^")
	maxReplacements := f.optionalIntArg(4, len(m.text)+1)
	validType := isStringOrNumber(replacement) || typeOf(replacement) == "table" || typeOf(replacement) == "function"
	f.checkArg(validType, 3, "string/function/table expected")
	if m.anchored {
		maxReplacements = min(maxReplacements, 1)
	}
	n, copied := 0, 0
	for from := 0; n < maxReplacements && m.search(from); n++ {
		b.add(m.text[copied:m.start])
		m.appendReplacement(&b, replacement)
		copied = m.end
		from = max(m.end, m.start+1)
	}
	b.add(m.text[copied:])
	return results(b.value(), float64(n))
}

// appendReplacement appends gsub's replacement for the current match to b.
func (m *matcher) appendReplacement(b *stringBuilder, replacement any) {
	switch replacement.(type) {
	case *table:
		replacement = m.index(replacement, m.captureValue(0), nil)
	case *function:
		replacement = valueOrNil(m.call(replacement, m.captureValues()...), 0)
	default:
		m.expandTemplate(b, toString(replacement))
		return
	}
	switch {
	case !isTruthy(replacement):
		b.add(m.text[m.start:m.end])
	case isStringOrNumber(replacement):
		b.add(toString(replacement))
	default:
		m.raiseAtCaller("invalid replacement value (a %s)", typeOf(replacement))
	}
}

func (m *matcher) expandTemplate(b *stringBuilder, template string) {
	for template != "" {
		m.chargeSteps(1)
		plain, rest, found := strings.Cut(template, "%")
		b.add(plain)
		switch c := byteAt(rest, 0); {
		case !found:
		case c == '0':
			b.add(m.text[m.start:m.end])
		case isDigit(c):
			b.add(toString(m.captureValue(int(c - '1'))))
		default:
			b.add(string([]byte{c}))
		}
		template = rest[min(len(rest), 1):]
	}
}
