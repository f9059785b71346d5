package archive

import (
	"cmp"
	"slices"
)

// never is later than any real time, but small enough that adding to it does not overflow.
const never = 1 << 62

// A Span is an inclusive range of times, in Unix milliseconds.
type Span struct{ From, Through int64 }

// Spans is a set of times. Its spans are in ascending order, and neither overlap nor touch.
type Spans []Span

func spanBetween(from, through int64) Spans {
	if from > through || from >= never {
		return nil
	}
	return Spans{{from, through}}
}

// spansCoveredByAtLeast returns the times that are in at least n of the sets. n must be positive.
func spansCoveredByAtLeast(n int, sets ...Spans) (found Spans) {
	type spanBoundary struct {
		at   int64
		step int
	}
	var edges []spanBoundary
	for _, set := range sets {
		for _, s := range set {
			edges = append(edges, spanBoundary{s.From, 1}, spanBoundary{s.Through + 1, -1})
		}
	}
	slices.SortFunc(edges, func(a, b spanBoundary) int { return cmp.Or(cmp.Compare(a.at, b.at), b.step-a.step) })
	depth := 0
	from := int64(0)
	for _, e := range edges {
		depth += e.step
		if e.step > 0 && depth == n {
			from = e.at
		} else if e.step < 0 && depth == n-1 && from < e.at {
			found = append(found, Span{from, e.at - 1})
		}
	}
	return found
}

func union(sets ...Spans) Spans        { return spansCoveredByAtLeast(1, sets...) }
func intersection(sets ...Spans) Spans { return spansCoveredByAtLeast(len(sets), sets...) }

func (s Spans) contains(t int64) bool { return t > 0 && s.latestUpTo(t) == t }

func (s Spans) containsAll(other Spans) bool { return slices.Equal(intersection(s, other), other) }

// latestUpTo returns the latest time in s that is not after t, or 0.
func (s Spans) latestUpTo(t int64) (latest int64) {
	for _, span := range s {
		if span.From <= t {
			latest = min(span.Through, t)
		}
	}
	return latest
}

// UpTo returns the times in s that are not after t.
func (s Spans) UpTo(t int64) Spans { return intersection(s, spanBetween(0, t)) }

// Since returns the times in s that are not before t.
func (s Spans) Since(t int64) Spans { return intersection(s, spanBetween(t, never)) }

// LatestTime returns the latest time in s, or 0 if s is empty.
func (s Spans) LatestTime() (unixMillis int64) { return s.latestUpTo(never) }

// Gaps returns the gaps between the spans. Each gap runs from the last time of one span to the first time of the
// next.
func (s Spans) Gaps() (gaps Spans) {
	for i := 1; i < len(s); i++ {
		gaps = append(gaps, Span{s[i-1].Through, s[i].From})
	}
	return gaps
}
