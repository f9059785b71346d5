package script

import "strings"

const (
	maxCaptures = 32
	// maxChoices bounds the repetitions and captures of a pattern, for each of which it recurses.
	maxChoices = 200
)

// A matcher looks for a pattern of Lua by backtracking, and counts each try as a step.
type matcher struct {
	*frame
	text, pattern string
	anchored      bool

	start, end int // of the match
	captures   []capture
}

// A capture is a part of the text. Its end may be one of the two values below.
type capture struct{ start, end int }

const (
	unfinished = -1
	placeOnly  = -2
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

// values gives the captures, or the whole match if there are none.
func (m *matcher) values() []any {
	all := make([]any, max(len(m.captures), 1))
	for i := range all {
		all[i] = m.value(i)
	}
	return all
}

func (m *matcher) value(i int) any {
	switch {
	case i == 0 && len(m.captures) == 0:
		return m.text[m.start:m.end]
	case i >= len(m.captures):
		m.fail("invalid capture index")
	case m.captures[i].end == unfinished:
		m.fail("unfinished capture")
	case m.captures[i].end == placeOnly:
		return float64(m.captures[i].start + 1)
	}
	return m.text[m.captures[i].start:m.captures[i].end]
}

// match reports whether p matches the text at a place, and sets m.end if so.
func (m *matcher) match(at int, p string, depth int) bool {
	if depth > maxChoices {
		m.stop(limit("a pattern is too complex"))
	}
	for at >= 0 {
		m.work(1)
		switch {
		case p == "", p == "$" && at == len(m.text):
			m.end = at
			return true
		case p == "$":
			return false
		case strings.HasPrefix(p, "()"):
			return m.begin(capture{at, placeOnly}, p[2:], depth)
		case p[0] == '(':
			return m.begin(capture{at, unfinished}, p[1:], depth)
		case p[0] == ')':
			return m.finish(at, p[1:], depth)
		case strings.HasPrefix(p, "%b"):
			at, p = m.balanced(at, p[2:])
		case strings.HasPrefix(p, "%f"):
			at, p = m.frontier(at, p[2:])
		case len(p) > 1 && p[0] == '%' && p[1]-'0' <= 9:
			at = m.again(at, int(p[1])-'1')
			p = p[2:]
		default:
			class, rest := m.cutClass(p)
			if rest != "" && strings.Contains("?*+-", rest[:1]) {
				return m.repeated(at, class, rest[0], rest[1:], depth)
			}
			if !m.has(at, class) {
				return false
			}
			at = at + 1
			p = rest
		}
	}
	return false
}

func (m *matcher) repeated(at int, class string, how byte, rest string, depth int) bool {
	if how == '-' {
		for ; !m.match(at, rest, depth+1); at++ {
			if !m.has(at, class) {
				return false
			}
		}
		return true
	}
	n := 0
	for (how != '?' || n == 0) && m.has(at+n, class) {
		n++
	}
	for ; n > 0; n-- {
		if m.match(at+n, rest, depth+1) {
			return true
		}
	}
	return how != '+' && m.match(at, rest, depth+1)
}

func (m *matcher) begin(c capture, rest string, depth int) bool {
	n := len(m.captures)
	if n == maxCaptures {
		m.fail("too many captures")
	}
	m.captures = append(m.captures, c)
	if m.match(c.start, rest, depth+1) {
		return true
	}
	m.captures = m.captures[:n]
	return false
}

func (m *matcher) finish(at int, rest string, depth int) bool {
	i := len(m.captures) - 1
	for i >= 0 && m.captures[i].end != unfinished {
		i--
	}
	if i < 0 {
		m.fail("invalid pattern capture")
	}
	m.captures[i].end = at
	if m.match(at, rest, depth+1) {
		return true
	}
	m.captures[i].end = unfinished
	return false
}

// again matches what capture i has. Like the next two it gives the place after that, or -1.
func (m *matcher) again(at, i int) int {
	if i < 0 || i >= len(m.captures) || m.captures[i].end == unfinished {
		m.fail("invalid capture index")
	}
	if m.captures[i].end == placeOnly {
		return -1
	}
	s := m.text[m.captures[i].start:m.captures[i].end]
	m.scan(len(s))
	if !strings.HasPrefix(m.text[at:], s) {
		return -1
	}
	return at + len(s)
}

func (m *matcher) balanced(at int, p string) (next int, rest string) {
	if len(p) < 2 {
		m.fail("unbalanced pattern")
	}
	if !strings.HasPrefix(m.text[at:], p[:1]) {
		return -1, ""
	}
	for i, open := at+1, 1; i < len(m.text); i++ {
		m.work(1)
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

func (m *matcher) frontier(at int, p string) (next int, rest string) {
	if !strings.HasPrefix(p, "[") {
		m.fail("missing '[' after '%%f' in pattern")
	}
	set, rest := m.cutClass(p)
	var before, here byte
	if at > 0 {
		before = m.text[at-1]
	}
	if at < len(m.text) {
		here = m.text[at]
	}
	if inSet(before, set) || !inSet(here, set) {
		return -1, ""
	}
	return at, rest
}

// cutClass splits off what stands for one character.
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
		m.work(n / 8)
	}
	if n > len(p) && p[0] == '%' {
		m.fail("malformed pattern (ends with '%%')")
	} else if n > len(p) {
		m.fail("malformed pattern (missing ']')")
	}
	return p[:n], p[n:]
}

// has reports whether the text has a character of the class at a place.
func (m *matcher) has(at int, class string) bool {
	m.work(1 + len(class)/8)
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

// classes has the first and the last character of each range.
var classes = [256]string{'a': "azAZ", 'c': "\x00\x1f\x7f\x7f", 'd': "09", 'l': "az", 'p': "!/:@[`{~", 's': "\t\r  ", 'u': "AZ",
	'w': "azAZ09", 'x': "afAF09", 'z': "\x00\x00"}

// inClass reports whether c matches % and a character.
func inClass(c, name byte) bool {
	negated := name-'A' < 26
	ranges := classes[name]
	if negated {
		ranges = classes[name-'A'+'a']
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
