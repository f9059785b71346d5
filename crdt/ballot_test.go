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
			merged, err := pair[0].Merge(pair[1])
			require.NoError(t, err)
			require.Equal(t, want.Append(nil), merged.Append(nil), m.Field.Kind)
		}
	}
}
