package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/vclock"
)

// QuorumMonotonicityViolations checks the guarantee of overlapping quorums (K2, I4). A read's version must include the
// versions of all reads and writes of the key that ended before it began. A last-writer-wins write must get a
// higher timestamp than all of those.
//
// A last-writer-wins delete returns no version, so it is only known to be newer than the calls that ended before it
// began. A read that finds nothing, not even a tombstone, is allowed if a tombstone may have been purged.
//
// The calls of each key are processed in time order, accumulating the versions of those that have ended. A call
// that starts at the instant when another ends counts as concurrent with it.
func QuorumMonotonicityViolations(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		violations = append(violations, findVersionRegressions("K2", ops, ops, func(o *Op) bool { return o.Strict })...)
	}
	return violations
}

// SessionViolations checks read-your-writes and monotonic reads within each session, at every consistency level (K3). It
// also checks that a session's last-writer-wins writes get higher timestamps than everything it has read or
// written.
func SessionViolations(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		clients := map[int][]Op{}
		var order []int
		for _, o := range ops {
			if o.Session {
				if clients[o.Client] == nil {
					order = append(order, o.Client)
				}
				clients[o.Client] = append(clients[o.Client], o)
			}
		}
		for _, client := range order {
			violations = append(violations, findVersionRegressions("K3", ops, clients[client], func(*Op) bool { return true })...)
		}
	}
	return violations
}

// observedVersions is the union of the versions that completed calls have returned.
type observedVersions struct {
	past vclock.History
	// individualDots holds the IDs of writes that were observed individually. They cannot go into the version vector, where an
	// entry would imply that all earlier writes of the same writer were observed too.
	individualDots []vclock.Dot
}

func (e observedVersions) withVersion(v vclock.Version) observedVersions {
	e.past = e.past.Join(v.Past)
	if !v.Own.IsZero() {
		e.individualDots = append(slices.Clone(e.individualDots), v.Own)
	}
	return e
}

// areIncludedIn reports whether v includes all the observed versions.
func (e *observedVersions) areIncludedIn(v vclock.Version) bool {
	return v.Past.Covers(e.past) && !slices.ContainsFunc(e.individualDots, func(d vclock.Dot) bool { return !v.Contains(d) })
}

func (e *observedVersions) maxDot() vclock.Dot {
	top := e.past.Max()
	for _, d := range e.individualDots {
		top = maxDot(top, d)
	}
	return top
}

// findVersionRegressions checks that versions never go backwards among the calls in ops for which isChecked returns true.
// allOps must contain every call on the key.
func findVersionRegressions(rule string, allOps, ops []Op, isChecked func(*Op) bool) []Violation {
	type opStartOrEnd struct {
		i   int
		at  time.Duration
		end bool
	}
	var events []opStartOrEnd
	for i := range ops {
		if ops[i].Outcome == Applied && isChecked(&ops[i]) {
			events = append(events, opStartOrEnd{i, ops[i].Start, false}, opStartOrEnd{i, ops[i].End, true})
		}
	}
	slices.SortStableFunc(events, func(a, b opStartOrEnd) int {
		if a.at == b.at && a.end != b.end {
			// At equal times, starts sort before ends, so the calls count as concurrent.
			if a.end {
				return 1
			}
			return -1
		}
		return cmp.Compare(a.at, b.at)
	})
	var violations []Violation
	var now observedVersions
	atStart := make([]observedVersions, len(ops))
	var ended []int
	for _, e := range events {
		o := &ops[e.i]
		if !e.end {
			atStart[e.i] = now
			continue
		}
		seen := o.returnedVersion()
		required := atStart[e.i]
		broken := false
		switch {
		case o.Kind == Get:
			broken = !required.areIncludedIn(seen) && !tombstoneGCExplainsNotFound(allOps, o) && !o.mayLackSiblingsDueToTouch(allOps)
		case o.Replaces != nil && o.Kind == Delete:
			seen = *o.Replaces
		case o.Kind == Delete:
			seen = vclock.Version{Past: vclock.History{Floor: nextDot(required.maxDot())}}
		case o.Replaces == nil:
			broken = o.Version.Compare(required.maxDot()) <= 0 && required.maxDot() != vclock.Dot{}
		}
		if broken {
			violations = append(violations, Violation{rule, *o, "began after this ended: " + describeEarlierConflictingOp(ops, ended, o)})
		}
		now = now.withVersion(seen)
		ended = append(ended, e.i)
	}
	return violations
}

// describeEarlierConflictingOp describes, for an error message, the most recent earlier call whose result conflicts with
// o's.
func describeEarlierConflictingOp(ops []Op, endedIndexes []int, o *Op) string {
	for _, i := range slices.Backward(endedIndexes) {
		p := &ops[i]
		one := observedVersions{}.withVersion(p.returnedVersion())
		if p.End >= o.Start {
			continue
		}
		staleRead := o.Kind == Get && !one.areIncludedIn(o.returnedVersion())
		staleWrite := o.Kind != Get && o.Version.Compare(one.maxDot()) <= 0
		if staleRead || staleWrite {
			return p.String()
		}
	}
	return "a delete, or several calls"
}

// groupByKey returns the operations of each key, sorted by key.
func groupByKey(history []Op) [][]Op {
	keys := map[string][]Op{}
	for _, o := range history {
		keys[o.Key] = append(keys[o.Key], o)
	}
	return slices.SortedFunc(maps.Values(keys), func(a, b []Op) int { return cmp.Compare(a[0].Key, b[0].Key) })
}
