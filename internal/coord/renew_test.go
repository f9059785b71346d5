package coord

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

// TestRenewedChange: a change reaches one owner under the first ballot. The second one lacks it and loses, but a change at a
// low level is made on top of it. The third one re-proposes the first. If the change is then acknowledged, it must
// outlast the merge.
func TestRenewedChange(t *testing.T) {
	const first, lost, low, noOp, retry = 1000, 2000, 2500, 3000, 4000
	now := time.Unix(1, 0)
	field := func(kind crdt.Kind) crdt.Field { return crdt.Field{Name: "f", Kind: kind} }
	other := crdt.Mutation{Kind: crdt.MapKind, Field: crdt.Field{Name: "other", Kind: crdt.CounterKind}, Delta: 1}
	stateOf := func(set vclock.Set) crdt.State {
		state, err := siblings.MergeCRDTs(siblings.LiveValues(set, now))
		require.NoError(t, err)
		return state
	}
	changed := func(set vclock.Set, m crdt.Mutation, d vclock.Dot) vclock.Sibling {
		state, err := stateOf(set).See(set.History).Apply(m, d)
		require.NoError(t, err)
		return vclock.Sibling{Dot: d, Value: state.Append(nil)}
	}
	proposed := func(set vclock.Set, m crdt.Mutation, ballot uint64) vclock.Set {
		value := paxos.ProposedValue{Sibling: changed(set, m, paxos.WriteIDForBallot(ballot)), Causal: true}
		return new(paxos.Proposal).BuildRecordAndMarkSent(&paxos.PrepareResult{Ballot: ballot, Set: set}, value)
	}
	onLost := proposed(vclock.Set{}, other, lost)
	onLost = onLost.Write(onLost.History, changed(onLost, other, vclock.Dot{Stamp: low, Actor: 1}))

	for name, m := range map[string]crdt.Mutation{
		"counter": {Kind: crdt.MapKind, Field: field(crdt.CounterKind), Delta: 1},
		"set":     {Kind: crdt.MapKind, Field: field(crdt.SetKind), Add: []string{"x"}},
	} {
		alone := proposed(vclock.Set{}, m, first)
		for how, record := range map[string]vclock.Set{"alone": alone, "followed by its like": proposed(alone, m, first+1)} {
			t.Run(name+" "+how, func(t *testing.T) {
				reproposed := (&paxos.PrepareResult{Ballot: noOp, Set: record}).BuildNoOpRecord()
				renew := func(found vclock.Set) (strongCallIntent, error) {
					change := strongMutation{Mutation: &m, dots: []vclock.Dot{paxos.WriteIDForBallot(first)}}
					return change.reassignWriteID(&paxos.PrepareResult{Ballot: retry, Set: found}, now, paxos.WriteIDForBallot(first))
				}

				_, err := renew(vclock.Join(reproposed, onLost))
				require.Equal(t, errOutcomeUnknown, err, "the merge has taken it away already")

				merged := vclock.Join(reproposed, onLost)
				removal := crdt.Mutation{Kind: crdt.MapKind, Field: other.Field, Remove: true}
				empty := changed(merged, removal, vclock.Dot{Stamp: noOp + 1, Actor: 1})
				_, err = renew(merged.Write(merged.History, paxos.NewTombstoneWithPayload(empty.Dot, empty.Value)))
				require.Equal(t, errOutcomeUnknown, err, "the removal of another field has emptied the map after that merge")

				lateDelete := vclock.Plain(vclock.Sibling{Dot: vclock.Dot{Stamp: first - 1, Actor: 2}, Tombstone: true})
				_, err = renew(vclock.Join(reproposed, lateDelete))
				require.NoError(t, err, "a plain write merges nothing")

				d, err := renew(reproposed)
				require.NoError(t, err)
				require.NotNil(t, d.renew)
				chosen := new(paxos.Proposal).BuildRecordAndMarkSent(&paxos.PrepareResult{Ballot: retry, Set: reproposed}, *d.renew)
				require.Contains(t, stateOf(vclock.Join(chosen, onLost)).Fields(), m.Field)
				require.Equal(t, paxos.ToClientSibling(record.Siblings[0]).Dot,
					paxos.ToClientSibling(chosen.Siblings[0]).Dot, "the version")
			})
		}
	}
}
