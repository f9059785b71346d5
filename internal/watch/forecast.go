package watch

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

const (
	// A forecast needs leastSample keys, and counts no more than sampleBytes of each, so that a few
	// large values do not decide it. Its standard error is then about 6 %.
	leastSample, sampleBytes = 512, 1 << 10
	// forecastMargin is how many times the hub's memory a forecast must be to end a feed.
	forecastMargin = 1.5
)

// A forecast tells from the first pages of a listing how much memory all its keys will take. Tokens
// are hashes, so the pages are a random sample of the range.
type forecast struct {
	lo, hi, reached uint64
	ofGroup         bool
	keys, size      int
}

func newForecast(prefix string, lo, hi uint64) forecast {
	_, ofGroup := group.OfPrefix(prefix)
	return forecast{lo: lo, hi: hi, ofGroup: ofGroup}
}

// add counts the live keys of a page that has reached a token. In a range of many groups it leaves theirs
// out, since they are not spread evenly there.
func (c *forecast) add(records []replica.KeyRecord, reached uint64, now time.Time) {
	c.reached = reached
	stamp := vclock.NewStamp(now)
	for i := range records {
		r := &records[i]
		if !c.ofGroup && inGroup(r.Key) || r.Deleted() || r.Gone(stamp) {
			continue
		}
		c.keys, c.size = c.keys+1, c.size+entryBytes+min(len(r.Key)+len(r.Value), sampleBytes)
	}
}

func inGroup(key []byte) bool {
	_, _, ok := group.Split(string(key))
	return ok
}

// bytes is the forecast, or 0 while the sample is too small.
func (c *forecast) bytes() int64 {
	if c.keys < leastSample || c.reached <= c.lo {
		return 0
	}
	return int64(min(float64(c.size)*float64(c.hi-c.lo)/float64(c.reached-c.lo), 1<<60))
}

// expectLocked notes the forecast of a listing, and ends a feed that is sure not to fit before it has
// taken the memory. That needs the owners of a read: fewer may all have missed the deletes.
func (s *source) expectLocked(bytes int64) {
	f := s.feed
	s.expected = bytes
	tooMuch := func(s *source) bool { return float64(s.expected) > forecastMargin*float64(f.hub.maxBytes) }
	if len(f.sources) > 0 && tooMuch(s) && slices.ContainsFunc(f.plan.quorums, func(q quorum) bool { return q.met(f.sources, tooMuch) }) {
		f.endLocked(f.hub.tooLarge(bytes))
	}
}
