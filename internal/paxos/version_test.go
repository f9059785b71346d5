package paxos

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/vclock"
)

// TestNoOpsKeepTheVersion: among writes of all kinds in any order, each write gives a version that is
// after the one before and has all values, and no no-op changes it.
func TestNoOpsKeepTheVersion(t *testing.T) {
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		var set vclock.Set
		for step := range 12 {
			before := VersionOf(set)
			f := &PrepareResult{Ballot: BallotAbove(set.Max().Stamp, 1), Set: set}
			value := vclock.Sibling{Dot: vclock.Dot{Stamp: f.Ballot, Actor: 1 + r.Uint64N(2)}, Value: []byte("v")}
			switch kind := r.IntN(8); {
			case kind < 3 && step > 0:
				set = f.BuildNoOpRecord()
				require.Equal(t, before.String(), VersionOf(set).String(), "seed %d, step %d", seed, step)
				continue
			case kind < 4:
				set, _ = ApplyCausalWrite(set, before, value)
			case kind < 5:
				set, _ = ApplyCausalWrite(set, vclock.Version{}, value)
			case kind < 6:
				set = vclock.Plain(value)
			default:
				value.Dot = vclock.Dot{}
				set = (&Proposal{Node: 1 + r.Uint64N(2)}).BuildRecordAndMarkSent(f, ProposedValue{Sibling: value, Causal: kind == 7})
			}
			after := VersionOf(set)
			require.Equal(t, vclock.After, after.Compare(before), "seed %d, step %d", seed, step)
			for _, s := range set.Siblings {
				require.True(t, after.Contains(ToClientSibling(s).Dot), "seed %d, step %d", seed, step)
			}
		}
	}
}

// TestMayHaveReplaced: a causal write that is gone under a ballot is only made again if nothing later is there.
func TestMayHaveReplaced(t *testing.T) {
	older, own, later := vclock.Dot{Stamp: 100, Actor: 1}, vclock.Dot{Stamp: 200, Actor: 3}, vclock.Dot{Stamp: 900, Actor: 5}
	found := func(siblings ...vclock.Dot) *PrepareResult {
		f := &PrepareResult{Set: vclock.Set{History: vclock.History{}.Add(own).Add(WriteIDForBallot(512))}}
		for _, d := range siblings {
			f.History, f.Siblings = f.Add(d), append(f.Siblings, vclock.Sibling{Dot: d})
		}
		return f
	}
	require.True(t, found(later).MayHaveReplacedCausalWrite(own))
	require.False(t, found(older).MayHaveReplacedCausalWrite(own))
	require.True(t, found(older).HasLostCausalWrite(own))
	require.False(t, found(older, own).HasLostCausalWrite(own))
	require.False(t, found(later, own).MayHaveReplacedCausalWrite(own))
	require.False(t, found(later).MayHaveReplacedCausalWrite(vclock.Dot{Stamp: 300, Actor: 3}), "the history does not have it")
}
