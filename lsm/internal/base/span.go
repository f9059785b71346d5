package base

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// A Span is an inclusive range of tokens.
type Span struct{ Lo, Hi uint64 }

// Contains reports whether the token is in the span.
func (s Span) Contains(token uint64) bool { return s.Lo <= token && token <= s.Hi }

// Spans is an immutable set of tokens, stored as sorted spans that neither overlap nor touch.
type Spans []Span

// Contains reports whether the token is in the set.
func (s Spans) Contains(token uint64) bool {
	i := sort.Search(len(s), func(i int) bool { return s[i].Hi >= token })
	return i < len(s) && s[i].Lo <= token
}

// Overlapping returns the spans of s that overlap x, without clipping them.
func (s Spans) Overlapping(x Span) Spans {
	s = s[sort.Search(len(s), func(i int) bool { return s[i].Hi >= x.Lo }):]
	return s[:sort.Search(len(s), func(i int) bool { return s[i].Lo > x.Hi })]
}

// With returns the union of s and the given spans, which may overlap and be in any order.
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

// Without returns s minus the given spans, which may be in any order. It returns nil if nothing is left.
func (s Spans) Without(remove ...Span) Spans {
	holes := Spans(nil).With(remove...)
	var out Spans
next:
	for _, y := range s {
		for _, x := range holes.Overlapping(y) {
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

// AllTokens spans the whole token space.
var AllTokens = Span{0, math.MaxUint64}

// FractionUpTo returns the share of the span's tokens, from 0 to 1, that are at most token.
func (x Span) FractionUpTo(token uint64) float64 {
	if token < x.Lo {
		return 0
	}
	return (float64(min(token, x.Hi)-x.Lo) + 1) / (float64(x.Hi-x.Lo) + 1)
}
