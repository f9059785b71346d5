package paxos

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// TestWithoutReplaced: the no-op of a value goes only if an owner's record proves that the value was replaced for good.
func TestWithoutReplaced(t *testing.T) {
	const early, lost, noOp, late = 2 * stampsPerBallot, 3 * stampsPerBallot, 5 * stampsPerBallot, 7 * stampsPerBallot
	write := func(onto vclock.Set, seen vclock.History, stamp uint64, value string) vclock.Set {
		return onto.Write(seen, vclock.Sibling{Dot: vclock.Dot{Stamp: stamp, Actor: stamp}, Value: []byte(value)})
	}
	noOpOf := func(set vclock.Set) vclock.Set { return (&PrepareResult{Ballot: noOp, Set: set}).BuildNoOpRecord() }
	nothing := vclock.History{}
	old := write(vclock.Set{}, nothing, 1, "old")
	strongWrite := func(v ProposedValue) vclock.Set {
		return new(Proposal).BuildRecordAndMarkSent(&PrepareResult{Ballot: lost, Set: old}, v)
	}
	both := write(old, nothing, early, "other")
	plainOld := vclock.Plain(old.Siblings[0])
	updated := strongWrite(ProposedValue{Sibling: vclock.Sibling{Value: []byte("updated")}})
	lostNoOp := (&PrepareResult{Ballot: lost + stampsPerBallot, Set: old}).BuildNoOpRecord()
	touched := strongWrite(ProposedValue{Sibling: old.Siblings[0], Causal: true})

	for name, c := range map[string]struct {
		reproposed, own vclock.Set
		left            []string // nil if the no-op stays
	}{
		"replaced":                        {noOpOf(old), write(old, old.History, late, "new"), []string{"new"}},
		"a plain value is replaced":       {noOpOf(plainOld), write(plainOld, plainOld.History, late, "new"), []string{"new"}},
		"one of two is replaced":          {noOpOf(both), write(both, old.History, late, "new"), []string{"new", "other"}},
		"not replaced":                    {noOpOf(old), write(old, nothing, late, "new"), nil},
		"never seen":                      {noOpOf(old), write(vclock.Set{}, nothing, late, "new"), nil},
		"replaced below the no-op":        {noOpOf(old), write(old, old.History, early, "new"), nil},
		"lost to a plain ballot":          {noOpOf(old), write(strongWrite(ProposedValue{}), nothing, late, "new"), nil},
		"lost to a causal ballot":         {noOpOf(old), write(strongWrite(ProposedValue{Causal: true}), nothing, late, "new"), nil},
		"a strong value is replaced":      {noOpOf(updated), write(updated, updated.History, late, "new"), []string{"new"}},
		"missed below a lost no-op":       {noOpOf(updated), write(lostNoOp, nothing, late, "new"), nil},
		"missed below a replaced no-op":   {noOpOf(updated), write(lostNoOp, lostNoOp.History, late, "new"), nil},
		"renewed by a Touch":              {touched, write(old, old.History, late, "new"), nil},
		"renewed by a Touch, re-proposed": {noOpOf(touched), write(old, old.History, late, "new"), nil},
	} {
		t.Run(name, func(t *testing.T) {
			joined, dropped := MergeDroppingReplacedValues(replica.FromSet(c.reproposed), replica.FromSet(c.own))
			require.Equal(t, c.left != nil, dropped)
			set, err := joined.Set()
			require.NoError(t, err)
			var left []string
			for _, s := range set.Siblings {
				left = append(left, string(ToClientSibling(s).Value))
			}
			require.Equal(t, c.left, left)
		})
	}
}

// TestReplaceKeepsReceipts: a strong write has taken effect if a causal write has replaced it, but not if it has given
// way to a no-op that has not seen it.
func TestReplaceKeepsReceipts(t *testing.T) {
	const written, lost, reproposed = 2 * stampsPerBallot, 3 * stampsPerBallot, 7 * stampsPerBallot
	old := vclock.Set{}.Write(vclock.History{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 1, Actor: 1}})
	p := Proposal{Node: 1}
	strong := p.BuildRecordAndMarkSent(&PrepareResult{Ballot: written, Set: old}, ProposedValue{})
	for want, seen := range map[WriteOutcome]vclock.Set{Applied: strong,
		Unknown: (&PrepareResult{Ballot: lost, Set: old}).BuildNoOpRecord()} {
		causal := seen.Write(seen.History, vclock.Sibling{Dot: vclock.Dot{Stamp: lost + stampsPerBallot, Actor: 2}})
		f := PrepareResult{Ballot: reproposed, Set: strong}
		f.SetValuesToPropose(f.MergeCausalWrite(causal, VersionOf(seen)))
		fate, _ := p.Outcome(&PrepareResult{Set: f.BuildNoOpRecord()})
		require.Equal(t, want, fate)
	}
}
