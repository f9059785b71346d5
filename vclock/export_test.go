package vclock

// Compare returns the causal order of s relative to t. The result is After if merging t into s changes nothing, but
// merging s into t changes t.
func (s Set) Compare(t Set) Order { return causalOrder(s.covers(t), t.covers(s)) }

// Concurrent reports whether h and g each contain a dot that the other lacks.
func (h History) Concurrent(g History) bool { return h.Compare(g) == Concurrent }
