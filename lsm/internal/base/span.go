package base

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// A Span is a range of tokens, both bounds included.
type Span struct{ Lo, Hi uint64 }

// Contains reports whether the token is in the span.
func (s Span) Contains(token uint64) bool { return s.Lo <= token && token <= s.Hi }

// Meets reports whether the two have a token in common.
func (s Span) Meets(x Span) bool { return s.Lo <= x.Hi && x.Lo <= s.Hi }

// Spans is a set of tokens: ascending spans with a gap between each two. It is
// never changed once made.
type Spans []Span

// Contains reports whether the token is in the set.
func (s Spans) Contains(token uint64) bool {
	_, found := slices.BinarySearchFunc(s, token, func(x Span, token uint64) int {
		switch {
		case x.Hi < token:
			return -1
		case x.Lo > token:
			return 1
		}
		return 0
	})
	return found
}

// Meeting gives the spans that have a token in common with x, uncut.
func (s Spans) Meeting(x Span) Spans {
	s = s[sort.Search(len(s), func(i int) bool { return s[i].Hi >= x.Lo }):]
	return s[:sort.Search(len(s), func(i int) bool { return s[i].Lo > x.Hi })]
}

// With gives the set and all of more, which may overlap and be in any order.
func (s Spans) With(more ...Span) Spans {
	all := slices.Concat(s, more)
	slices.SortFunc(all, func(a, b Span) int { return cmp.Compare(a.Lo, b.Lo) })
	out := all[:0]
	for _, x := range all {
		if n := len(out) - 1; n >= 0 && (x.Lo <= out[n].Hi || x.Lo-1 == out[n].Hi) {
			out[n].Hi = max(out[n].Hi, x.Hi)
		} else {
			out = append(out, x)
		}
	}
	return out
}

// Without gives the set less those spans, in any order; nil when nothing is left.
func (s Spans) Without(remove ...Span) Spans {
	holes := Spans(nil).With(remove...)
	var out Spans
next:
	for _, y := range s {
		for _, x := range holes.Meeting(y) {
			if y.Lo < x.Lo {
				out = append(out, Span{y.Lo, x.Lo - 1})
			}
			if x.Hi >= y.Hi {
				continue next
			}
			y.Lo = x.Hi + 1
		}
		out = append(out, y)
	}
	return out
}

// AllTokens is every token there is.
var AllTokens = Span{0, math.MaxUint64}
