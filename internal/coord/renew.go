package coord

import (
	"bytes"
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
// A change can take effect although its own ballot failed, because a later ballot may find it and commit it. Before
// such a change is acknowledged, it gets a new dot (write ID) that no replica has seen (rule: renewed-dot).
//
// The old dot is unsafe. A merge removes an item if the other replica has seen the item's dot but lacks the item.
// And a replica that has seen one ballot appears to have seen all lower ones, because version vectors treat Paxos
// as a single writer. TestSimChangeOutlastsALostBallot shows how the change could be lost:
//
//  1. Ballot 10 adds an element to a set with dot 10, reaches only owner A, and is preempted.
//  2. Ballot 20 lacks the element, and reaches only C. A write at consistency level One builds on C's value. All
//     ballots share one version vector entry, so that write appears to have seen dot 10.
//  3. Ballot 30 finds the element at A, and is chosen. So the element has taken effect.
//  4. C's value has seen dot 10 but lacks the element, so merging with it would remove the element.
type strongMutation struct {
	// Mutation is the change to apply. For a Redis script it describes the items that the script added, and is nil
	// if there are none.
	*crdt.Mutation
	dots   []vclock.Dot  // the write IDs that the mutation has used in its attempts so far
	oneDot [1]vclock.Dot // backs the dots slice, so that the first attempt needs no allocation for it
	value  valueBuffer   // scratch space for the new value
}

// lastUsableStamp is the highest timestamp that a mutation accepts in a stored CRDT, which leaves room to increment
// it without overflow. No clock gets that far, but a Put may store bytes that decode as a counter with any
// timestamp.
const lastUsableStamp = math.MaxUint64 - 1<<32

// issueWriteID returns and remembers the dot (write ID) for this attempt of the mutation. Its timestamp is the
// Paxos ballot number, raised if necessary to exceed the given timestamp.
func (c *strongMutation) issueWriteID(prepared *paxos.PrepareResult, above uint64) vclock.Dot {
	d := paxos.WriteIDForBallot(max(prepared.Ballot, above+1))
	if c.dots == nil {
		c.dots = c.oneDot[:0]
	}
	c.dots = append(c.dots, d)
	return d
}

// replacePlaceholderDots tags the items that a Redis script added to a CRDT with the dot (write ID) of the
// current Paxos ballot. It records the items in c.Mutation, and returns the value to write.
//
// The script does not know the ballot, so it gives its items placeholder dots, which may be lower than the ballot.
// Storing those could lose the items. Suppose that an item's placeholder has timestamp 15. Version vectors treat
// Paxos as a single writer, so a replica that has seen ballot 20 appears to have seen that item. Since the replica
// lacks the item, a merge would treat it as removed.
func (c *strongMutation) replacePlaceholderDots(prepared *paxos.PrepareResult, alive []vclock.Sibling, value []byte) []byte {
	if !crdt.Encoded(value) || (len(alive) == 1 && bytes.Equal(value, alive[0].Value)) {
		return value
	}
	state, err := crdt.DecodeNoCopy(value)
	newest := state.Context().Max()
	if err != nil || !newest.Strong() {
		return value
	}
	known := mergedCausalContext(alive)
	if known.Contains(newest) {
		return value
	}
	m, madeUp := state.AddedByBallots(known)
	state = state.See(prepared.History)
	dot := c.issueWriteID(prepared, newest.Stamp-1)
	if len(madeUp) == 0 {
		return state.See(vclock.History{}.Add(dot)).Append(nil)
	}
	c.Mutation = &m
	state, _ = state.Renew(m, madeUp, dot)
	return state.Append(nil)
}

// applySetChange applies a change to its set as a write of the current Paxos ballot, and returns the encoded set.
// The result is valid until the next call.
func (c *strongMutation) applySetChange(prepared *paxos.PrepareResult, change *SetChange) (value []byte, err error) {
	c.Mutation = &change.Mutation
	set := change.Set.See(prepared.History)
	dot := c.issueWriteID(prepared, set.Context().Max().Stamp)
	memory := c.value.bufferForSize(totalValueBytes(prepared.Siblings))
	*memory, err = set.AppendApplied((*memory)[:0], change.Mutation, dot)
	return *memory, err
}

// applyMapChange is like applySetChange, for a map.
func (c *strongMutation) applyMapChange(prepared *paxos.PrepareResult, change *MapChange) (value []byte, err error) {
	c.Mutation = combineAssignments(change.Mutations)
	state := change.Map.See(prepared.History)
	state, err = state.ApplyToFields(change.Mutations, c.issueWriteID(prepared, state.Context().Max().Stamp))
	if err != nil {
		return nil, err
	}
	memory := c.value.bufferForSize(totalValueBytes(prepared.Siblings))
	*memory = state.Append((*memory)[:0])
	return *memory, nil
}

// combineAssignments describes the fields that a MapChange sets as one argument for crdt.State.Renew, in the form
// that crdt.State.AddedByBallots uses. It returns nil if the mutations only delete fields.
func combineAssignments(mutations []crdt.Mutation) (combined *crdt.Mutation) {
	for i := range mutations {
		m := &mutations[i]
		if m.Remove {
			continue
		}
		if combined == nil {
			combined = &crdt.Mutation{Kind: crdt.MapKind}
		}
		if _, isCount := crdt.ParseCount(m.Value); isCount {
			combined.Add = append(combined.Add, m.Field.Name)
		}
	}
	return combined
}

// mergedCausalContext merges the causal contexts of all values that are counters, sets or maps, even if their kinds
// differ.
func mergedCausalContext(alive []vclock.Sibling) (seen vclock.History) {
	for _, s := range alive {
		state, _ := crdt.DecodeNoCopy(s.Value) // The error is ignored: a value that is not a CRDT adds nothing.
		seen = seen.Join(state.Context())
	}
	return seen
}

// reassignWriteIDOrFail is called when a retry finds that an earlier attempt of the mutation took effect. It gives
// the added items a new dot (write ID), so that a later merge cannot mistake them for removed items. If they may
// already have been lost in that way, it fails the call with an unknown outcome.
func (c *strongMutation) reassignWriteIDOrFail(call *strongCall, prepared *paxos.PrepareResult, now time.Time) (strongCallIntent, error) {
	d, err := c.reassignWriteID(prepared, now, call.out.wrote.Max())
	if err != nil {
		call.failure.Unknown = true
		return d, call.failure.ErrorWithCause(err)
	}
	return d, nil
}

// reassignWriteID gives a new dot (write ID) to the CRDT items that a mutation added. It is needed when the
// mutation's Paxos ballot failed, but a later ballot found the items and kept them. Under their old dot, a merge
// could mistake the items for removed ones, as explained at strongMutation. The error is errOutcomeUnknown if that
// may already have happened.
//
// f holds the key's current record. The last argument identifies the write that took effect although its ballot
// failed.
func (c *strongMutation) reassignWriteID(f *paxos.PrepareResult, now time.Time, applied vclock.Dot) (strongCallIntent, error) {
	if !c.addsCRDTItem() {
		return strongCallIntent{}, nil
	}
	alive := siblings.LiveValues(f.Set, now)
	state, wrongType := siblings.MergeCRDTs(alive)
	old := c.dots
	state, found := state.See(f.History).Renew(*c.Mutation, old, c.issueWriteID(f, state.Context().Max().Stamp))
	switch {
	case len(alive) == 0 && !slices.ContainsFunc(f.Siblings, siblings.IsTombstoneOfEmptiedCollection):
		// The key was deleted or has expired since the mutation took effect. The items that the mutation added are
		// gone, so there is nothing to update.
		return strongCallIntent{}, nil
	case !found && f.MayIncludeWriteNewerThan(applied):
		return strongCallIntent{}, errOutcomeUnknown
	case wrongType != nil, state.Kind() == 0:
		// The CRDT has since been overwritten by a value of another type, so there is nothing left to update.
		return strongCallIntent{}, nil
	}
	// This write changes only the CRDT's internal IDs. Keep the version that clients see, so that their conditional
	// writes still succeed. If several siblings were merged, however, the content may have changed and needs a new
	// version.
	renewed := vclock.Sibling{Value: state.Append(nil), Deadline: siblings.LatestExpiryMillis(alive)}
	if len(alive) == 1 {
		renewed.Dot = alive[0].Dot
	}
	return strongCallIntent{renew: &paxos.ProposedValue{Sibling: renewed, Causal: true}}, nil
}

// addsCRDTItem reports whether c.Mutation adds to a counter, set or map. It returns false if c.Mutation is nil.
func (c *strongMutation) addsCRDTItem() bool { return c.Mutation != nil && addsCRDTItem(c.Mutation) }

// addsCRDTItem reports whether a mutation adds a count, an element or a value. A removal does not.
func addsCRDTItem(m *crdt.Mutation) bool {
	ofSet := m.Kind == crdt.SetKind || m.Field.Kind == crdt.SetKind
	return !m.Remove && (!ofSet || len(m.Add) > 0)
}
