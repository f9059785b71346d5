package paxos

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/vclock"
)

func TestFateOfPlain(t *testing.T) {
	plain := func(stamp uint64) vclock.Set {
		return vclock.Plain(vclock.Sibling{Dot: vclock.Dot{Stamp: stamp, Actor: 4}, Value: []byte("plain")})
	}
	old, own := plain(1000), plain(2000)
	ballot := func(on vclock.Set, causal bool) vclock.Set {
		f := &PrepareResult{Ballot: BallotAbove(max(on.Max().Stamp, own.Max().Stamp), 1), Set: on}
		return new(Proposal).BuildRecordAndMarkSent(f, ProposedValue{Sibling: vclock.Sibling{Value: []byte("strong")}, Causal: causal})
	}
	causal := func(on vclock.Set, seen vclock.History) vclock.Set {
		return on.Write(seen, vclock.Sibling{Dot: vclock.Dot{Stamp: on.Max().Stamp + 1, Actor: 1}})
	}
	missed, late := ballot(old, false), vclock.Join(ballot(old, true), own)
	bothLate := vclock.Join(late, plain(2001))
	for name, c := range map[string]struct {
		held vclock.Set
		want WriteOutcome
	}{
		"it is still there":                               {own, Applied},
		"a causal write has replaced it":                  {causal(own, own.History), Applied},
		"a ballot was built on it":                        {ballot(own, false), Applied},
		"a counter was built on it":                       {ballot(own, true), Applied},
		"a ballot has missed it":                          {missed, Lost},
		"and a causal write stands beside that":           {causal(missed, old.History), Lost},
		"and a causal write has replaced that":            {causal(missed, missed.History), Unknown},
		"and another ballot has followed the two":         {ballot(causal(missed, old.History), false), Unknown},
		"it is too late for a counter":                    {late, Lost},
		"which has been changed again":                    {ballot(late, true), Lost},
		"which a causal write has replaced":               {causal(late, ballot(old, true).History), Lost},
		"which a causal write has replaced along with it": {causal(late, late.History), Unknown},
		"a put that is as late has replaced it":           {bothLate, Lost},
		"and a ballot has followed a causal write there":  {ballot(causal(bothLate, old.History), true), Unknown},
		"a put has replaced it":                           {plain(3000), Overwritten},
		"and a causal write that put":                     {causal(plain(3000), plain(3000).History), Overwritten},
		"and a ballot that put":                           {ballot(plain(3000), false), Overwritten},
	} {
		require.Equal(t, c.want, (&PrepareResult{Set: vclock.Join(c.held, own)}).OutcomeOfPlainWrite(own.Max()), name)
	}
}
