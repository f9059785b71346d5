package crdt

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/vclock"
)

// TestLostBallotTakesNothingWithIt: a change at a low level is made on a ballot that loses, and a later ballot
// on the one before. The merge has all that was chosen, and the change.
func TestLostBallotTakesNothingWithIt(t *testing.T) {
	ballot := func(stamp uint64) vclock.Dot { return vclock.Dot{Stamp: stamp, Actor: vclock.StrongActor} }
	apply := func(s State, m Mutation, d vclock.Dot) State {
		next, err := s.Apply(m, d)
		require.NoError(t, err)
		return next
	}
	other := func(name string) Mutation {
		return Mutation{Kind: MapKind, Field: Field{Name: name, Kind: CounterKind}, Delta: 1}
	}
	for _, m := range []Mutation{
		{Kind: MapKind, Field: Field{Name: "f", Kind: CounterKind}, Delta: 100},
		{Kind: MapKind, Field: Field{Name: "f", Kind: SetKind}, Add: []string{"x"}},
		{Kind: MapKind, Field: Field{Name: "f", Kind: RegisterKind}, Value: []byte("x")},
	} {
		chosen, low := apply(State{}, m, ballot(10)), vclock.Dot{Stamp: 25, Actor: 1}
		onLost := apply(apply(chosen, m, ballot(20)), other("low"), low)
		later := apply(chosen, other("later"), ballot(30))
		want := apply(later, other("low"), low)
		for _, pair := range [][2]State{{onLost, later}, {later, onLost}} {
			merged, err := pair[0].MergeSibling(pair[1])
			require.NoError(t, err)
			require.Equal(t, want.Append(nil), merged.Append(nil), m.Field.Kind)
		}
	}
}

// TestRenewedMutationOutlastsALostBallot: a later ballot has brought back one that the lost one lacked.
func TestRenewedMutationOutlastsALostBallot(t *testing.T) {
	ballot := func(stamp uint64) vclock.Dot { return vclock.Dot{Stamp: stamp, Actor: vclock.StrongActor} }
	onLost := State{}.See(vclock.History{}.Add(ballot(20)))
	onLost, err := onLost.Apply(Mutation{Kind: MapKind, Field: Field{Name: "low", Kind: CounterKind}}, vclock.Dot{Stamp: 25, Actor: 1})
	require.NoError(t, err)
	for _, m := range []Mutation{
		{Kind: MapKind, Field: Field{Name: "f", Kind: CounterKind}, Delta: 100, Request: "id"},
		{Kind: MapKind, Field: Field{Name: "f", Kind: SetKind}, Add: []string{"x", "y"}},
		{Kind: MapKind, Field: Field{Name: "f", Kind: RegisterKind}, Value: []byte("x")},
	} {
		revived, err := State{}.Apply(m, ballot(10))
		require.NoError(t, err)
		renewed, found := revived.Renew(m, []vclock.Dot{ballot(10)}, ballot(30))
		require.True(t, found)
		merged, err := renewed.MergeSibling(onLost)
		require.NoError(t, err)
		want, err := onLost.Apply(m, ballot(30))
		require.NoError(t, err)
		require.Equal(t, want.Append(nil), merged.Append(nil), m.Field.Kind)

		_, found = renewed.Renew(m, []vclock.Dot{ballot(10)}, ballot(40))
		require.False(t, found)
	}
}

// A change at a low level has taken in a ballot that has lost, and so claims the dot of a lower one. A later ballot
// has built on that lower one.
func TestRequestStaysWithItsTotal(t *testing.T) {
	add := func(s State, delta int64, request string, d vclock.Dot) State {
		s, err := s.Apply(Mutation{Kind: CounterKind, Delta: delta, Request: request}, d)
		require.NoError(t, err)
		return s
	}
	ballot := func(stamp uint64) vclock.Dot { return vclock.Dot{Stamp: stamp, Actor: vclock.StrongActor} }
	chosen := add(add(State{}, 1, "id", ballot(10)), 10, "", ballot(30))
	low := add(add(State{}, 1000, "", ballot(20)), 100, "", vclock.Dot{Stamp: 25, Actor: 1})
	for _, pair := range [][2]State{{chosen, low}, {low, chosen}} {
		merged, err := pair[0].MergeSibling(pair[1])
		require.NoError(t, err)
		n, err := add(merged, 1, "id", ballot(40)).Count()
		require.NoError(t, err)
		require.EqualValues(t, 111, n)
	}
}

// A Redis command changes several fields under one dot. All of them must survive a merge with a state that has seen a
// higher ballot, including a counter that a later ballot has added to.
func TestRenewedFieldsOutlastALostBallot(t *testing.T) {
	ballot := func(stamp uint64) vclock.Dot { return vclock.Dot{Stamp: stamp, Actor: vclock.StrongActor} }
	changes := []Mutation{
		{Kind: MapKind, Field: Field{"b", CounterKind}, Delta: 1},
		{Kind: MapKind, Field: Field{"a", CounterKind}, Delta: 2},
		{Kind: MapKind, Field: Field{"c", RegisterKind}, Value: []byte("x")},
	}
	state, err := State{}.ApplyToFields(changes, ballot(10))
	require.NoError(t, err)
	m, dots := state.AddedByBallots(vclock.History{})
	require.Equal(t, []vclock.Dot{ballot(10)}, dots)
	state, err = state.Apply(changes[0], ballot(11))
	require.NoError(t, err)
	renewed, found := state.Renew(m, dots, ballot(30))
	require.True(t, found)
	merged, err := renewed.MergeSibling(State{kind: MapKind}.See(vclock.History{}.Add(ballot(20))))
	require.NoError(t, err)
	require.Equal(t, []Field{changes[1].Field, changes[0].Field, changes[2].Field}, merged.Fields())

	_, err = state.ApplyToFields(append(changes, changes[0]), ballot(40))
	require.ErrorIs(t, err, ErrLimit)
}
