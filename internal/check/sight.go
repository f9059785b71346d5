package check

import (
	"bytes"
	"slices"

	"example.com/kvstore/vclock"
)

// A sightIndex tells which values the callers of one key have really seen. A version is no proof of that, because a
// bug can return a version that covers too much.
type sightIndex struct {
	ops []Op
	// sources maps each version to the calls that returned it.
	sources map[string][]*Op
	// returned is the set of values that some read has returned.
	returned map[string]bool
	// written is the set of the dots of acknowledged Puts.
	written map[vclock.Dot]bool
}

func newSightIndex(ops []Op, final *Op) *sightIndex {
	s := &sightIndex{ops: ops, sources: map[string][]*Op{}, returned: map[string]bool{}, written: map[vclock.Dot]bool{}}
	s.addReturnedValues(final)
	for i := range ops {
		if o := &ops[i]; o.Outcome == Applied && o.Kind != Delete {
			version := o.returnedVersion().String()
			s.sources[version] = append(s.sources[version], o)
			s.addReturnedValues(o)
			if o.Kind == Put {
				s.written[o.Version] = true
			}
		}
	}
	return s
}

func (s *sightIndex) addReturnedValues(o *Op) {
	for _, value := range o.returnedValues() {
		s.returned[string(value)] = true
	}
}

// mayHaveSeen reports whether the holder of version v may have read or written the value of the Put x. It trusts a
// version that no recorded call has returned.
func (s *sightIndex) mayHaveSeen(v vclock.Version, x *Op) bool {
	if v.Max().IsZero() {
		return false
	}
	if s.mayFollowUnrecordedDelete(v) {
		return true
	}
	sources := s.sources[v.String()]
	isValueOfX := func(value []byte) bool { return bytes.Equal(value, x.Value) }
	return len(sources) == 0 || slices.ContainsFunc(sources, func(source *Op) bool {
		if source.Kind == Get {
			// A read that has found nothing may follow an unrecorded delete too.
			return !source.Found || slices.ContainsFunc(source.returnedValues(), isValueOfX)
		}
		hasOlderBasis := source.Replaces != nil && source.Replaces.Max().Less(v.Max())
		return isValueOfX(source.Value) || (hasOlderBasis && s.mayHaveSeen(*source.Replaces, x))
	})
}

// mayFollowUnrecordedDelete reports whether v includes a plain write that is no recorded Put. A test may clear a key
// outside the history.
func (s *sightIndex) mayFollowUnrecordedDelete(v vclock.Version) bool {
	floor := v.Past.Floor
	return !floor.IsZero() && !floor.Strong() && !s.written[floor]
}

// isEntitledToRemove reports whether the write y either needs no sight of the value of x, or may have had it.
func (s *sightIndex) isEntitledToRemove(y, x *Op) bool {
	return y.Replaces == nil || y.Strong || s.mayHaveSeen(*y.Replaces, x)
}

// mayHaveTakenEffect reports whether the write y can explain the absence of other values. A Put of unknown outcome
// cannot if its own value has vanished without a cause.
func (s *sightIndex) mayHaveTakenEffect(y, final *Op) bool {
	if y.Kind != Put || y.Outcome == Applied || s.returned[string(y.Value)] || y.MayBeExpired(final.End) {
		return true
	}
	for i := range s.ops {
		if z := &s.ops[i]; z != y && z.mayOverwrite(y) && s.isEntitledToRemove(z, y) {
			return true
		}
	}
	return false
}

// explainsAbsence reports whether some write may rightly have removed the value of the Put x before the final read.
func (s *sightIndex) explainsAbsence(x, final *Op) bool {
	// A ballot may discard a write at a low level, and a Touch may discard a sibling. Later versions then cover a
	// value that nobody has seen.
	trustsVersions := !x.Strict || x.renewedExpiry != nil
	for i := range s.ops {
		y := &s.ops[i]
		if !y.mayChangeValueOf(x) && !(y.MayBeExpired(final.End) && y.mayOverwrite(x)) {
			continue
		}
		if trustsVersions || (s.isEntitledToRemove(y, x) && s.mayHaveTakenEffect(y, final)) {
			return true
		}
	}
	return false
}
