package coord

import (
	"math"
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

// A strongMutation tracks a change to a counter, set or map across its Paxos attempts.
//
// A change whose own ballot was not chosen is given a new dot before it is acknowledged (rule: renewed-dot).
// TestSimChangeOutlastsALostBallot shows why:
//
//  1. An element is added under ballot 10, which is preempted. Owner A has the record.
//  2. Ballot 20 lacks the element, and reaches only C. There a change at One is made on top of it. All ballots share
//     one actor, so the context of that change claims the dot 10.
//  3. Ballot 30 finds the record of ballot 10 at A, and is chosen. So the element has taken effect.
//  4. A merge with C's change would take the element under the dot 10 for removed.
type strongMutation struct {
	*crdt.Mutation              // nil if a Redis script has added no item
	dots           []vclock.Dot // the dots of all attempts so far
	value          valueBuffer  // scratch space for the new value
}

// lastUsableStamp is the highest timestamp that a mutation accepts in a stored CRDT, which leaves room to increment
// it without overflow. No clock gets that far, but a Put may store bytes that decode as a counter with any
// timestamp.
const lastUsableStamp = math.MaxUint64 - 1<<32

// issueDot returns and remembers the mutation's dot for this attempt: f's ballot, or above+1 if that is higher.
func (c *strongMutation) issueDot(f *paxos.PrepareResult, above uint64) vclock.Dot {
	d := paxos.Dot(max(f.Ballot, above+1))
	c.dots = append(c.dots, d)
	return d
}

// assignDotToScriptItems gives the items that a Redis script added to a CRDT the dot (write ID) of the current Paxos
// ballot. It remembers them as the mutation, and returns the value to write.
//
// The script does not know the ballot, so it uses provisional dots just above the key's version. A concurrent
// change may appear to have seen those dots, because it has seen a no-op or a failed ballot. Merging with that
// change would remove the items.
func (c *strongMutation) assignDotToScriptItems(f *paxos.PrepareResult, alive []vclock.Sibling, value []byte) []byte {
	state, err := crdt.Decode(value)
	newest := state.Context().Max()
	if err != nil || !newest.Strong() {
		return value
	}
	known := mergedCausalContext(alive)
	if known.Contains(newest) {
		return value
	}
	m, madeUp := state.AddedByBallots(known)
	state = state.See(f.History)
	dot := c.issueDot(f, newest.Stamp-1)
	if len(madeUp) == 0 {
		return state.See(vclock.History{}.Add(dot)).Append(nil)
	}
	c.Mutation = &m
	state, _ = state.Renew(m, madeUp, dot)
	return state.Append(nil)
}

// mergedCausalContext merges the causal contexts of all values that are counters, sets or maps, even if their kinds
// differ.
func mergedCausalContext(alive []vclock.Sibling) (seen vclock.History) {
	for _, s := range alive {
		state, _ := crdt.Decode(s.Value) // A value that is no CRDT has an empty context.
		seen = seen.Join(state.Context())
	}
	return seen
}

// renewDotOrFail gives the mutation a new dot once an earlier attempt is known to have taken effect. It implements
// strongCall.confirm.
func (c *strongMutation) renewDotOrFail(call *strongCall, f *paxos.PrepareResult, now time.Time) (callDecision, error) {
	d, err := c.renewDot(f, now, call.out.wrote.Max())
	if err != nil {
		call.failure.Unknown = true
		return d, call.failure.Because(err)
	}
	return d, nil
}

// renewDot gives a new dot (write ID) to a mutation that has already taken effect in f. applied identifies the
// record in which it took effect. It returns errOutcomeUnknown if a merge may have removed the mutation since.
func (c *strongMutation) renewDot(f *paxos.PrepareResult, now time.Time, applied vclock.Dot) (callDecision, error) {
	if !c.addsItem() {
		return callDecision{}, nil
	}
	alive := siblings.Alive(f.Set, now)
	state, wrongType := siblings.MergeStates(alive)
	old := c.dots
	state, found := state.See(f.History).Renew(*c.Mutation, old, c.issueDot(f, state.Context().Max().Stamp))
	switch {
	case len(alive) == 0 && !slices.ContainsFunc(f.Siblings, siblings.IsEmptyCollectionDelete):
		// The key was deleted or has expired since, so there is no item to renew.
		return callDecision{}, nil
	case !found && f.MayIncludeWriteAfter(applied):
		return callDecision{}, errOutcomeUnknown
	case wrongType != nil, state.Kind() == 0:
		// A value of another type has replaced the mutated value.
		return callDecision{}, nil
	}
	// A single value keeps its version, since callers see no change and their conditions must still hold. A merge
	// of several siblings may look different, so it gets a new version.
	renewed := vclock.Sibling{Value: state.Append(nil), Deadline: siblings.LastDeadline(alive)}
	if len(alive) == 1 {
		renewed.Dot = alive[0].Dot
	}
	return callDecision{renew: &paxos.Value{Sibling: renewed, Causal: true}}, nil
}

// addsItem reports whether the mutation adds a count, element or value that is tagged with its dot.
func (c *strongMutation) addsItem() bool { return c.Mutation != nil && addsItem(c.Mutation) }

// addsItem reports whether a mutation adds a count, an element or a value. A removal does not.
func addsItem(m *crdt.Mutation) bool {
	ofSet := m.Kind == crdt.SetKind || m.Field.Kind == crdt.SetKind
	return !m.Remove && (!ofSet || len(m.Add) > 0)
}
