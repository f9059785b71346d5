package resp

import "strings"

// match reports whether s fits a pattern of Redis, with *, ?, [a-c], [^a] and \. It goes by bytes
// and knows no separator, unlike path.Match. Only the last star is ever tried again.
func match(pattern, s string) bool {
	var afterStar, skipped string
	for s != "" {
		if strings.HasPrefix(pattern, "*") {
			if pattern = pattern[1:]; pattern == "" {
				return true
			}
			afterStar, skipped = pattern, s
		} else if rest, fits := matchByte(pattern, s[0]); fits {
			pattern, s = rest, s[1:]
		} else if skipped != "" {
			skipped = skipped[1:]
			pattern, s = afterStar, skipped
		} else {
			return false
		}
	}
	return strings.TrimLeft(pattern, "*") == ""
}

// matchByte holds b against the first part of p, which is no star.
func matchByte(p string, b byte) (rest string, fits bool) {
	switch {
	case p == "":
		return "", false
	case p[0] == '\\' && len(p) > 1:
		return p[2:], p[1] == b
	case p[0] != '[':
		return p[1:], p[0] == '?' || p[0] == b
	}
	p, negated := strings.CutPrefix(p[1:], "^")
	for p != "" && p[0] != ']' {
		lo, hi, n := p[0], p[0], 1
		if p[0] == '\\' && len(p) > 1 {
			lo, hi, n = p[1], p[1], 2
		} else if len(p) > 2 && p[1] == '-' {
			lo, hi, n = min(p[0], p[2]), max(p[0], p[2]), 3
		}
		p, fits = p[n:], fits || lo <= b && b <= hi
	}
	return strings.TrimPrefix(p, "]"), fits != negated
}

// literalPrefix is what all that fits a pattern begins with.
func literalPrefix(pattern string) string {
	return pattern[:strings.IndexAny(pattern+"*", `*?[\`)]
}
