package vclock

// A Version records which writes to a key one client has seen. Past is the history that the client read. Own is the
// dot of the client's last write, if that write was made without seeing every sibling.
//
// Own cannot always be added to Past, because a version vector entry includes all earlier writes through the same
// node. Suppose that clients A and then B write through one node without seeing each other. Adding B's dot to B's
// history would also add A's dot, and B's next write would supersede a value that nobody had read.
//
// Invariant: Own is either zero or absent from Past.
type Version struct {
	Past History
	Own  Dot
}

// Contains reports whether v includes the write d.
func (v Version) Contains(d Dot) bool {
	return d == v.Own || v.Past.Contains(d)
}

// Covers reports whether v contains every write that w contains.
func (v Version) Covers(w Version) bool {
	return v.Past.Covers(w.Past) && v.Contains(w.Own)
}

// Compare returns the causal order of v relative to w.
func (v Version) Compare(w Version) Order { return causalOrder(v.Covers(w), w.Covers(v)) }

// Equal reports whether v and w are the same version.
func (v Version) Equal(w Version) bool { return v.Own == w.Own && v.Past.Equal(w.Past) }

// Max returns the greatest dot in v. A causal write based on v must have a greater dot.
func (v Version) Max() Dot {
	if top := v.Past.Max(); v.Own.Less(top) {
		return top
	}
	return v.Own
}

// String formats v as "Past + Own", or as just "Past" if Own is zero.
func (v Version) String() string {
	if v.Own.IsZero() {
		return v.Past.String()
	}
	return v.Past.String() + " + " + v.Own.String()
}

// Replace applies a client's write w. The argument seen is the version that the client has read, and w supersedes
// the values in that version. Replace returns the new set and the client's new version, which includes w but none
// of the siblings that are concurrent with w.
//
// If the client's previous write (seen.Own) has not reached this replica, that write remains as a sibling of w
// until a later write replaces both. No write is lost.
func (s Set) Replace(seen Version, w Sibling) (Set, Version) {
	past := seen.Past
	if s.Contains(seen.Own) {
		s = s.withoutSibling(seen.Own)
		past = past.Add(seen.Own)
	}
	s = s.Write(seen.Past, w)
	// Prefer to return a version whose vector includes the new write. But a vector entry also covers all earlier
	// writes through the same node. If one of those is a sibling that the client never read, the new write goes in
	// Version.Own instead.
	past = past.Add(w.Dot)
	// If the version vector of s has been pruned (see History.Retire), prune the client's version likewise to keep
	// it short.
	if short := past.Join(History{Floor: s.Floor}); len(short.V) < len(past.V) && s.hasNoOlderSiblingIn(short) {
		return s, Version{Past: short}
	}
	if !s.hasNoOlderSiblingIn(past) {
		return s, Version{seen.Past, w.Dot}
	}
	return s, Version{Past: past}
}

// hasNoOlderSiblingIn reports whether past contains no sibling of s other than the newest. If so, a write based
// on past does not supersede the older siblings.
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
