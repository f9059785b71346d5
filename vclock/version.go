package vclock

// A Version records which writes to a key one author has seen. Past is the history that the author read. Own is the
// dot of the author's last write, if that write was made without seeing every sibling.
//
// Own is separate because it cannot always be added to the history. A version vector entry covers all earlier dots
// of its actor, which may include a sibling that another author wrote through the same node. If the version covered
// that sibling, the author's next write would supersede a value that nobody had read.
//
// Invariant: Past does not contain Own, unless Own is zero (there is none).
type Version struct {
	Past History
	Own  Dot
}

// Contains reports whether the author has seen d.
func (v Version) Contains(d Dot) bool {
	return d == v.Own || v.Past.Contains(d)
}

// Covers reports whether v contains every write that w contains.
func (v Version) Covers(w Version) bool {
	return v.Past.Covers(w.Past) && v.Contains(w.Own)
}

// Compare returns the causal order of v relative to w.
func (v Version) Compare(w Version) Order { return orderOf(v.Covers(w), w.Covers(v)) }

// Equal reports whether v and w are the same version.
func (v Version) Equal(w Version) bool { return v.Own == w.Own && v.Past.Equal(w.Past) }

// Max returns the greatest dot in v. A causal write based on v must have a greater dot.
func (v Version) Max() Dot {
	if top := v.Past.Max(); v.Own.Less(top) {
		return top
	}
	return v.Own
}

// String formats the history, followed by a plus sign and the author's own dot if there is one.
func (v Version) String() string {
	if v.Own.IsZero() {
		return v.Past.String()
	}
	return v.Past.String() + " + " + v.Own.String()
}

// Replace is like Write, but takes the Version that the author has seen. The new write w supersedes the values that
// v covers. Replace also returns the author's new version, which covers w but no sibling that v did not cover.
//
// If this replica does not know v.Own, that value remains as a sibling of w until a
// later write replaces both. No write is lost.
func (s Set) Replace(v Version, w Sibling) (Set, Version) {
	past := v.Past
	if s.Contains(v.Own) {
		s = s.withoutSibling(v.Own)
		past = past.Add(v.Own)
	}
	s = s.Write(v.Past, w)
	// Adding a dot to a version vector also covers the earlier writes of the same actor. That is harmless if they
	// are superseded, so the checks below only ensure that none is a live sibling.
	past = past.Add(w.Dot)
	// If the version vector of s has been pruned (see History.Retire), prune the author's version likewise to keep
	// it short.
	if short := past.Join(History{Floor: s.Floor}); len(short.V) < len(past.V) && s.hasNoOlderSiblingIn(short) {
		return s, Version{Past: short}
	}
	if !s.hasNoOlderSiblingIn(past) {
		return s, Version{v.Past, w.Dot}
	}
	return s, Version{Past: past}
}

// hasNoOlderSiblingIn reports whether past contains none of the siblings of s, apart from the newest.
func (s Set) hasNoOlderSiblingIn(past History) bool {
	for _, other := range s.Siblings[1:] {
		if past.Contains(other.Dot) {
			return false
		}
	}
	return true
}

// withoutSibling returns s without the sibling that has dot d. The history is unchanged.
func (s Set) withoutSibling(d Dot) Set {
	var kept []Sibling
	for _, w := range s.Siblings {
		if w.Dot != d {
			kept = append(kept, w)
		}
	}
	return Set{s.History, kept}
}
