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

// A strongMutation is a change of a counter, set or map on its way through the ballots of its key.
//
// A change whose own ballot was not chosen is given a new dot before it is acknowledged (rule: renewed-dot).
// TestSimChangeOutlastsALostBallot stages why:
//
//  1. An element is added under ballot 10, which is outbid. Owner A has the record.
//  2. Ballot 20 lacks the element, and reaches only C. There a change at One is made on top of it. All ballots share
//     one actor, so the context of that change claims the dot 10.
//  3. Ballot 30 finds the record of ballot 10 at A, and is chosen. So the element has taken effect.
//  4. A merge with C's change would take the element under the dot 10 for removed.
type strongMutation struct {
	*crdt.Mutation              // nil while a Step has added nothing
	dots           []vclock.Dot // that it has had in its batches
	value          valueBuffer  // for what it makes of the key's value, which paxos.Draft.Write copies
}

// lastUsableStamp is the highest that leaves a change room for its dots. No clock reaches it, but a Put may store
// bytes that read as a counter with any stamp.
const lastUsableStamp = math.MaxUint64 - 1<<32

// issueDot gives the change its dot in the batch that has found f, above a stamp.
func (c *strongMutation) issueDot(f *paxos.Found, above uint64) vclock.Dot {
	d := paxos.Dot(max(f.Ballot, above+1))
	c.dots = append(c.dots, d)
	return d
}

// adoptScriptValue makes the change out of the value that the function of a Step has made of the siblings alive, and returns
// the value to write. That function knows no ballot, so it makes its dots up. They follow the key's version, and a change
// at a low level may claim them by a seal or a lost ballot. So they give way to the dot of this batch.
func (c *strongMutation) adoptScriptValue(f *paxos.Found, alive []vclock.Sibling, value []byte) []byte {
	state, err := crdt.Decode(value)
	newest := state.Context().Max()
	if err != nil || !newest.Strong() {
		return value
	}
	known := mergedContext(alive)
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

// mergedContext joins the contexts of the values that are counters, sets or maps, also if these are of different kinds.
func mergedContext(alive []vclock.Sibling) (seen vclock.History) {
	for _, s := range alive {
		state, _ := crdt.Decode(s.Value) // Any other value has seen nothing.
		seen = seen.Join(state.Context())
	}
	return seen
}

// confirm is strongCall.confirm for a call that makes the change.
func (c *strongMutation) confirm(call *strongCall, f *paxos.Found, now time.Time) (callDecision, error) {
	d, err := c.renewDot(f, now, call.out.wrote.Max())
	if err != nil {
		call.failure.Unknown = true
		return d, call.failure.Because(err)
	}
	return d, nil
}

// renewDot decides for a change whose receipt is in f. applied is the dot of the record with which it has taken effect.
// The error is errOutcomeUnknown if a merge may have taken the change away since.
func (c *strongMutation) renewDot(f *paxos.Found, now time.Time, applied vclock.Dot) (callDecision, error) {
	if !c.leavesItem() {
		return callDecision{}, nil
	}
	alive := siblings.Alive(f.Set, now)
	state, wrongType := siblings.MergeStates(alive)
	old := c.dots
	state, found := state.See(f.History).Renew(*c.Mutation, old, c.issueDot(f, state.Context().Max().Stamp))
	switch {
	case len(alive) == 0 && !slices.ContainsFunc(f.Siblings, siblings.IsEmptied): // A delete or an expiry ends all items.
		return callDecision{}, nil
	case !found && f.HasMergedSince(applied):
		return callDecision{}, errOutcomeUnknown
	case wrongType != nil, state.Kind() == 0: // Another value has replaced it.
		return callDecision{}, nil
	}
	// A single value keeps its version, since callers see no change, and their conditions must still hold. A merge with
	// a change at a low level may now show more, and so gets a new one.
	renewed := vclock.Sibling{Value: state.Append(nil), Deadline: siblings.LastDeadline(alive)}
	if len(alive) == 1 {
		renewed.Dot = alive[0].Dot
	}
	return callDecision{renew: &paxos.Value{Sibling: renewed, Causal: true}}, nil
}

// leavesItem reports whether the change leaves anything under its dot.
func (c *strongMutation) leavesItem() bool { return c.Mutation != nil && addsItem(c.Mutation) }

// addsItem reports whether a mutation adds a count, an element or a value. A removal does not.
func addsItem(m *crdt.Mutation) bool {
	ofSet := m.Kind == crdt.SetKind || m.Field.Kind == crdt.SetKind
	return !m.Remove && (!ofSet || len(m.Add) > 0)
}
