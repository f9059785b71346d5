package check

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/vclock"
)

// A Step is what a consumer of a watch has done or been told.
type Step uint8

const (
	// Began: it has begun a watch, perhaps one that goes on from another.
	Began Step = iota
	// Stored and Gone: a key has a value, or has none any more.
	Stored
	Gone
	// CaughtUp: all writes that ended before AsOf are reflected.
	CaughtUp
	// Reset: all values are to be forgotten.
	Reset
)

// A Told is one step, at a time of the history's clock.
type Told struct {
	Step     Step
	At, AsOf time.Duration
	Key      string
	Value    []byte
	Version  vclock.Dot
}

// Watched judges what one consumer was told of the keys in a history (K11). Each value was written,
// and each end of one has a cause. No key goes back, for the consumer or for later reads. A new watch
// tells nothing older than its beginning, and at CaughtUp nothing is older than AsOf.
//
// The history must have all writes of its keys, and they must be plain or conditional. It costs
// the number of steps times that of operations.
func Watched(history []Op, steps []Told) (found []Violation) {
	byKey := map[string]*watchedKey{}
	for _, o := range history {
		if byKey[o.Key] == nil {
			byKey[o.Key] = &watchedKey{}
		}
		if o.Outcome != NotApplied {
			byKey[o.Key].ops = append(byKey[o.Key].ops, &o)
		}
	}
	keys := slices.Sorted(maps.Keys(byKey))
	var began time.Duration
	for _, s := range steps {
		report := func(key, why string) {
			if why != "" {
				found = append(found, Violation{"K11", Op{Key: key}, fmt.Sprintf("at %v a watch %s", s.At, why)})
			}
		}
		switch k := byKey[s.Key]; {
		case s.Step == Began:
			began = s.At
		case s.Step == Reset:
			for _, k := range byKey {
				k.live = false
			}
		case s.Step == CaughtUp && (s.AsOf < began || s.AsOf > s.At):
			report("", fmt.Sprintf("that began at %v has caught up as of %v", began, s.AsOf))
		case s.Step == CaughtUp:
			for _, key := range keys {
				report(key, byKey[key].checkFreshness(s.AsOf, s.At))
			}
		case k == nil:
			report(s.Key, "tells of a key that it does not follow")
		case s.Step == Stored:
			report(s.Key, k.checkStored(&s, began))
		default:
			report(s.Key, k.checkGone(s.At))
		}
	}
	return found
}

// A watchedKey is the calls of a key that may have had an effect, and what was last told of it.
type watchedKey struct {
	ops     []*Op
	put     *Op // of the last value, if any
	version vclock.Dot
	live    bool
	ended   bool // the value was told to be gone
}

// The methods give what is wrong, or "".

func (k *watchedKey) checkStored(s *Told, began time.Duration) string {
	i := slices.IndexFunc(k.ops, func(o *Op) bool { return o.Kind == Put && o.Start <= s.At && bytes.Equal(o.Value, s.Value) })
	if i < 0 {
		return fmt.Sprintf("tells %q, which no write has stored", s.Value)
	}
	before := *k
	k.put = k.ops[i]
	k.version = s.Version
	k.live = true
	k.ended = false
	// By another node's clock a value may not have expired yet.
	if s.Version.Less(before.version) || (s.Version == before.version && before.ended && k.put.TTL == 0) {
		return fmt.Sprintf("goes back to %q", s.Value)
	}
	for _, o := range k.ops {
		if o.Kind != Get || !o.Strict || o.Outcome != Applied || o.Start <= s.At {
			continue
		}
		if (o.Found && o.Version.Less(s.Version)) || (!o.Found && !k.mayHaveBeenAbsent(k.put, o.End)) {
			return fmt.Sprintf("tells %q, and a later read is older: %v", s.Value, o)
		}
	}
	return k.checkFreshness(began, s.At)
}

func (k *watchedKey) checkGone(at time.Duration) string {
	if !k.live {
		return "tells the end of a value that it has not told"
	}
	k.live = false
	k.ended = true
	if !k.mayHaveBeenAbsent(k.put, at) {
		return fmt.Sprintf("tells the end of %q, for which there is no cause", k.put.Value)
	}
	return ""
}

// checkFreshness judges the state that was told by a time, which is to reflect all that ended before asOf.
func (k *watchedKey) checkFreshness(asOf, at time.Duration) string {
	var newest *Op // of the puts
	for _, o := range k.ops {
		if !o.Strict || o.Outcome != Applied || o.End >= asOf {
			continue
		}
		if k.live && ((k.version.Less(o.Version) && (o.Kind == Put || o.Found)) || (o.Kind == Delete && precedes(k.put, o))) {
			return fmt.Sprintf("has %q as of %v, in spite of %v", k.put.Value, asOf, o)
		}
		if o.Kind == Put && (newest == nil || newest.Start < o.Start) {
			newest = o
		}
	}
	switch p := k.put; {
	case k.live && p.TTL > 0 && p.Outcome == Applied && p.End+p.TTL+p.Skew < asOf:
		return fmt.Sprintf("has %q as of %v, which had expired", p.Value, asOf)
	case !k.live && newest != nil && !k.mayHaveBeenAbsent(newest, at):
		return fmt.Sprintf("has nothing as of %v, in spite of %v", asOf, newest)
	}
	return ""
}

// mayHaveBeenAbsent reports whether the key may have had no value at some time between a put and at.
func (k *watchedKey) mayHaveBeenAbsent(put *Op, at time.Duration) bool {
	return slices.ContainsFunc(k.ops, func(o *Op) bool {
		if o.Kind == Get || o.Start > at || precedes(o, put) {
			return false
		}
		expires := o.Start + o.TTL - o.Skew - time.Millisecond
		renews := func(next *Op) bool {
			return next.Kind == Put && next.Outcome == Applied && precedes(o, next) && next.End < expires
		}
		return o.Kind == Delete || (o.TTL > 0 && expires <= at && !slices.ContainsFunc(k.ops, renews))
	})
}

// precedes reports whether one write is certain to be ordered before another.
func precedes(a, b *Op) bool { return a.Outcome == Applied && a.Strict && b.Strict && a.End < b.Start }
