package coord

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/vclock"
)

// TestFirstChangeTakesOverTheOnlyTotal: after a restart, all that a counter has is of an actor that has ended.
func TestFirstChangeTakesOverTheOnlyTotal(t *testing.T) {
	m := crdt.Mutation{Kind: crdt.CounterKind, Delta: 5}
	former, present := vclock.Dot{Stamp: 1, Actor: 1}, vclock.Dot{Stamp: 2, Actor: 2}
	ended := func(d vclock.Dot) bool { return d.Actor == former.Actor }
	before, err := crdt.State{}.Apply(m, former)
	require.NoError(t, err)
	want, err := before.TakeOver(m, present, ended)
	require.NoError(t, err)

	alive := []vclock.Sibling{{Dot: former, Value: before.Append(nil)}}
	issue := func(uint64) (vclock.Dot, func(vclock.Dot) bool, error) { return present, ended, nil }
	next, _, err := applyMutation(nil, &Write{Mutation: &m}, alive, before.Context(), issue)
	require.NoError(t, err)
	require.Equal(t, want.Append(nil), next.Value)
}
