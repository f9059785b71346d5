package script

import (
	"slices"
	"strings"
)

var stringFunctions = natives{
	"byte":    codes,
	"char":    char,
	"find":    func(f *frame) []any { return search(f, true) },
	"format":  format,
	"gfind":   gmatch,
	"gmatch":  gmatch,
	"gsub":    gsub,
	"len":     func(f *frame) []any { return results(float64(len(f.textAt(1)))) },
	"lower":   editing(shift('A', 'a')),
	"match":   func(f *frame) []any { return search(f, false) },
	"rep":     repeat,
	"reverse": editing(slices.Reverse),
	"sub": func(f *frame) []any {
		s := f.textAt(1)
		f.numberAt(2)
		return results(part(s, f.positionOr(2, s, 1), f.positionOr(3, s, -1)))
	},
	"upper": editing(shift('a', 'A')),
}

func part(s string, first, last int) string {
	first = max(first, 1)
	last = min(last, len(s))
	if first > last {
		return ""
	}
	return s[first-1 : last]
}

func codes(f *frame) []any {
	s := f.textAt(1)
	first := f.positionOr(2, s, 1)
	s = part(s, first, f.positionOr(3, s, first))
	if len(s)+len(f.args) > maxResults {
		f.fail("stack overflow (string slice too long)")
	}
	f.work(len(s))
	all := make([]any, len(s))
	for i := range all {
		all[i] = float64(s[i])
	}
	return all
}

func char(f *frame) []any {
	f.pay(len(f.args), 1)
	b := make([]byte, len(f.args))
	for i := range b {
		code := f.intAt(i + 1)
		f.check(code >= 0 && code <= 255, i+1, "invalid value")
		b[i] = byte(code)
	}
	return results(string(b))
}

func editing(edit func([]byte)) func(*frame) []any {
	return func(f *frame) []any {
		s := f.textAt(1)
		f.pay(len(s), 1)
		b := []byte(s)
		edit(b)
		return results(string(b))
	}
}

// shift changes the case of ASCII's letters.
func shift(from, to byte) func([]byte) {
	return func(b []byte) {
		for i, c := range b {
			if c-from < 26 {
				b[i] = c - from + to
			}
		}
	}
}

func repeat(f *frame) []any {
	s := f.textAt(1)
	n := max(f.intAt(2), 0)
	f.pay(n, len(s))
	return results(strings.Repeat(s, n))
}

// newMatcher takes the first two arguments. A pattern ends at a zero byte.
func newMatcher(f *frame) *matcher {
	m := &matcher{frame: f, text: f.textAt(1), pattern: cString(f.textAt(2))}
	f.scan(len(m.pattern))
	return m
}

// search is string.find, which tells where a match is, or string.match.
func search(f *frame, where bool) []any {
	m := newMatcher(f)
	from := min(max(f.positionOr(3, m.text, 1)-1, 0), len(m.text))
	if where && (isTrue(f.arg(4)) || !strings.ContainsAny(m.pattern, "^$*+?.([%-")) {
		plain := f.textAt(2)
		i := strings.Index(m.text[from:], plain)
		if i < 0 {
			f.scan(len(m.text) - from)
			return results(nil)
		}
		f.scan(i + len(plain))
		return results(float64(from+i+1), float64(from+i+len(plain)))
	}
	m.pattern, m.anchored = strings.CutPrefix(m.pattern, "^")
	switch {
	case !m.search(from):
		return results(nil)
	case !where:
		return m.values()
	case len(m.captures) == 0:
		return results(float64(m.start+1), float64(m.end))
	}
	return append(results(float64(m.start+1), float64(m.end)), m.values()...)
}

func gmatch(f *frame) []any {
	f.pay(2, objectBytes)
	m := newMatcher(f)
	from := 0
	m.frame = nil // or the function would keep all callers in memory
	return results(&function{id: f.newID(), native: func(f *frame) []any {
		m.frame = f
		defer func() { m.frame = nil }()
		if !m.search(from) {
			return nil
		}
		from = max(m.end, m.start+1)
		return m.values()
	}})
}

func gsub(f *frame) []any {
	m, b, by := newMatcher(f), builder{run: f.run}, f.arg(3)
	m.pattern, m.anchored = strings.CutPrefix(m.pattern, "^")
	most := f.intOr(4, len(m.text)+1)
	f.check(isText(by) || typeOf(by) == "table" || typeOf(by) == "function", 3, "string/function/table expected")
	if m.anchored {
		most = min(most, 1)
	}
	n, copied := 0, 0
	for from := 0; n < most && m.search(from); n++ {
		b.add(m.text[copied:m.start])
		m.replace(&b, by)
		copied = m.end
		from = max(m.end, m.start+1)
	}
	b.add(m.text[copied:])
	return results(b.value(), float64(n))
}

// replace adds what gsub makes of the match.
func (m *matcher) replace(b *builder, by any) {
	switch by.(type) {
	case *table:
		by = m.index(by, m.value(0), nil)
	case *function:
		by = nth(m.call(by, m.values()...), 0)
	default:
		m.expand(b, display(by))
		return
	}
	switch {
	case !isTrue(by):
		b.add(m.text[m.start:m.end])
	case isText(by):
		b.add(display(by))
	default:
		m.fail("invalid replacement value (a %s)", typeOf(by))
	}
}

func (m *matcher) expand(b *builder, template string) {
	for template != "" {
		m.work(1)
		plain, rest, found := strings.Cut(template, "%")
		b.add(plain)
		switch c := byteAt(rest, 0); {
		case !found:
		case c == '0':
			b.add(m.text[m.start:m.end])
		case isDigit(c):
			b.add(display(m.value(int(c - '1'))))
		default:
			b.add(string([]byte{c}))
		}
		template = rest[min(len(rest), 1):]
	}
}
