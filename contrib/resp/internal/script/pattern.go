package script

import "strings"

const (
	maxCaptures = 32
	// maxMatchDepth limits the matcher's recursion, which grows with each repetition and capture in a pattern.
	maxMatchDepth = 200
)

// A matcher searches for a Lua pattern by backtracking. Each attempt counts towards the script's step limit.
type matcher struct {
	*frame
	text, pattern string
	anchored      bool

	// start and end are the offsets of the match in text.
	start, end int
	captures   []capture
}

// A capture is a captured range of the text. Its end is an offset, unfinishedCapture or positionCapture.
type capture struct{ start, end int }

const (
	unfinishedCapture = -1
	positionCapture   = -2
)

// search finds the first match at or after from.
func (m *matcher) search(from int) bool {
	for m.start = from; m.start <= len(m.text); m.start++ {
		m.captures = m.captures[:0]
		if m.match(m.start, m.pattern, 0) {
			return true
		}
		if m.anchored {
			break
		}
	}
	return false
}

// captureValues returns the captures, or the whole match if there are none.
func (m *matcher) captureValues() []any {
	all := make([]any, max(len(m.captures), 1))
	for i := range all {
		all[i] = m.captureValue(i)
	}
	return all
}

func (m *matcher) captureValue(i int) any {
	switch {
	case i == 0 && len(m.captures) == 0:
		return m.text[m.start:m.end]
	case i >= len(m.captures):
		m.raiseAtCaller("invalid capture index")
	case m.captures[i].end == unfinishedCapture:
		m.raiseAtCaller("unfinished capture")
	case m.captures[i].end == positionCapture:
		return float64(m.captures[i].start + 1)
	}
	return m.text[m.captures[i].start:m.captures[i].end]
}

// match reports whether the pattern p matches the text at the given offset, and sets m.end if it does.
func (m *matcher) match(at int, p string, depth int) bool {
	if depth > maxMatchDepth {
		m.abort(limitError("a pattern is too complex"))
	}
	for at >= 0 {
		m.chargeSteps(1)
		switch {
		case p == "", p == "$" && at == len(m.text):
			m.end = at
			return true
		case p == "$":
			return false
		case strings.HasPrefix(p, "()"):
			return m.openCapture(capture{at, positionCapture}, p[2:], depth)
		case p[0] == '(':
			return m.openCapture(capture{at, unfinishedCapture}, p[1:], depth)
		case p[0] == ')':
			return m.closeCapture(at, p[1:], depth)
		case strings.HasPrefix(p, "%b"):
			at, p = m.matchBalanced(at, p[2:])
		case strings.HasPrefix(p, "%f"):
			at, p = m.matchFrontier(at, p[2:])
		case len(p) > 1 && p[0] == '%' && p[1]-'0' <= 9:
			at = m.matchBackReference(at, int(p[1])-'1')
			p = p[2:]
		default:
			class, rest := m.cutClass(p)
			if rest != "" && strings.Contains("?*+-", rest[:1]) {
				return m.matchRepetition(at, class, rest[0], rest[1:], depth)
			}
			if !m.matchesClassAt(at, class) {
				return false
			}
			at++
			p = rest
		}
	}
	return false
}

func (m *matcher) matchRepetition(at int, class string, quantifier byte, rest string, depth int) bool {
	if quantifier == '-' {
		for ; !m.match(at, rest, depth+1); at++ {
			if !m.matchesClassAt(at, class) {
				return false
			}
		}
		return true
	}
	n := 0
	for (quantifier != '?' || n == 0) && m.matchesClassAt(at+n, class) {
		n++
	}
	for ; n > 0; n-- {
		if m.match(at+n, rest, depth+1) {
			return true
		}
	}
	return quantifier != '+' && m.match(at, rest, depth+1)
}

func (m *matcher) openCapture(c capture, rest string, depth int) bool {
	n := len(m.captures)
	if n == maxCaptures {
		m.raiseAtCaller("too many captures")
	}
	m.captures = append(m.captures, c)
	if m.match(c.start, rest, depth+1) {
		return true
	}
	m.captures = m.captures[:n]
	return false
}

func (m *matcher) closeCapture(at int, rest string, depth int) bool {
	i := len(m.captures) - 1
	for i >= 0 && m.captures[i].end != unfinishedCapture {
		i--
	}
	if i < 0 {
		m.raiseAtCaller("invalid pattern capture")
	}
	m.captures[i].end = at
	if m.match(at, rest, depth+1) {
		return true
	}
	m.captures[i].end = unfinishedCapture
	return false
}

// matchBackReference matches the text of capture i. Like matchBalanced and matchFrontier, it returns the offset
// after the match, or -1.
func (m *matcher) matchBackReference(at, i int) int {
	if i < 0 || i >= len(m.captures) || m.captures[i].end == unfinishedCapture {
		m.raiseAtCaller("invalid capture index")
	}
	if m.captures[i].end == positionCapture {
		return -1
	}
	s := m.text[m.captures[i].start:m.captures[i].end]
	m.chargeStepsForBytes(len(s))
	if !strings.HasPrefix(m.text[at:], s) {
		return -1
	}
	return at + len(s)
}

func (m *matcher) matchBalanced(at int, p string) (next int, rest string) {
	if len(p) < 2 {
		m.raiseAtCaller("unbalanced pattern")
	}
	if !strings.HasPrefix(m.text[at:], p[:1]) {
		return -1, ""
	}
	for i, open := at+1, 1; i < len(m.text); i++ {
		m.chargeSteps(1)
		if m.text[i] == p[1] {
			open--
		} else if m.text[i] == p[0] {
			open++
		}
		if open == 0 {
			return i + 1, p[2:]
		}
	}
	return -1, ""
}

func (m *matcher) matchFrontier(at int, p string) (next int, rest string) {
	if !strings.HasPrefix(p, "[") {
		m.raiseAtCaller("missing '[' after '%%f' in pattern")
	}
	set, rest := m.cutClass(p)
	var before byte
	if at > 0 {
		before = m.text[at-1]
	}
	here := byteAt(m.text, at)
	if inSet(before, set) || !inSet(here, set) {
		return -1, ""
	}
	return at, rest
}

// cutClass splits p after its first character class, such as "a", "%d" or "[a-z]".
func (m *matcher) cutClass(p string) (class, rest string) {
	n := 1
	switch p[0] {
	case '%':
		n = 2
	case '[':
		if strings.HasPrefix(p, "[^") {
			n++
		}
		for first := n; n < len(p) && (n == first || p[n] != ']'); n++ {
			if p[n] == '%' {
				n++
			}
		}
		n++
		m.chargeSteps(n / 8)
	}
	if n > len(p) && p[0] == '%' {
		m.raiseAtCaller("malformed pattern (ends with '%%')")
	} else if n > len(p) {
		m.raiseAtCaller("malformed pattern (missing ']')")
	}
	return p[:n], p[n:]
}

// matchesClassAt reports whether the byte at the given offset belongs to class.
func (m *matcher) matchesClassAt(at int, class string) bool {
	m.chargeSteps(1 + len(class)/8)
	if at >= len(m.text) {
		return false
	}
	switch c := m.text[at]; class[0] {
	case '.':
		return true
	case '%':
		return inClass(c, class[1])
	case '[':
		return inSet(c, class)
	default:
		return c == class[0]
	}
}

func inSet(c byte, set string) bool {
	items, negated := strings.CutPrefix(set[1:len(set)-1], "^")
	for items != "" {
		found := c == items[0]
		n := 1
		if len(items) > 1 && items[0] == '%' {
			found = inClass(c, items[1])
			n = 2
		} else if len(items) > 2 && items[1] == '-' {
			found = items[0] <= c && c <= items[2]
			n = 3
		}
		if found {
			return !negated
		}
		items = items[n:]
	}
	return negated
}

// classRanges maps a class letter, such as the d of %d, to its byte ranges. Each range is a pair of first and last
// byte.
var classRanges = [256]string{'a': "azAZ", 'c': "\x00\x1f\x7f\x7f", 'd': "09", 'l': "az", 'p': "!/:@[`{~", 's': "\t\r  ", 'u': "AZ",
	'w': "azAZ09", 'x': "afAF09", 'z': "\x00\x00"}

// inClass reports whether c matches the pattern item %name, such as %d. An upper-case letter negates the class.
func inClass(c, name byte) bool {
	negated := name-'A' < 26
	ranges := classRanges[name]
	if negated {
		ranges = classRanges[name-'A'+'a']
	}
	if ranges == "" {
		return c == name
	}
	for ; ranges != ""; ranges = ranges[2:] {
		if ranges[0] <= c && c <= ranges[1] {
			return !negated
		}
	}
	return negated
}
