package crdt_test

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/vclock"
)

// changeBoth makes a change in both forms of a counter, which must agree. It gives the encoding afterwards.
func changeBoth(t *testing.T, before []byte, m crdt.Mutation, d vclock.Dot) []byte {
	t.Helper()
	seen := vclock.History{V: []vclock.Dot{{Stamp: d.Stamp, Actor: 9}}}
	state, err := crdt.Decode(before)
	require.NoError(t, err)
	encoded, ok := crdt.ParseCounter(before)
	require.True(t, ok)
	require.Equal(t, state.Context(), encoded.Context())

	want, refusal := state.See(seen).Apply(m, d)
	after, err := encoded.See(seen).AppendApplied([]byte("before"), m, d, nil)
	require.Equal(t, refusal, err)
	if err != nil {
		return before
	}
	require.Equal(t, want.Append([]byte("before")), after)
	return after[len("before"):]
}

// TestEncodedCounterAgreesWithState: ids are new, remembered or forgotten, and some changes overflow.
func TestEncodedCounterAgreesWithState(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	deltas := []int64{0, 1, -1, 1000, math.MaxInt64 / 2, math.MinInt64 / 2}
	a := &author{t: t, actor: 1}
	a.apply(count(1, ""))
	encoded := a.state.Append(nil)
	for stamp := a.stamp + 1; stamp < 1200; stamp++ {
		id := fmt.Sprintf("%064d", random.IntN(3*crdt.MaxRequests))
		m := count(deltas[random.IntN(len(deltas))], id[random.IntN(3)*crdt.MaxRequestBytes/2:])
		encoded = changeBoth(t, encoded, m, vclock.Dot{Stamp: stamp, Actor: 1})
	}

	next := vclock.Dot{Stamp: 2000, Actor: 1}
	changeBoth(t, encoded, crdt.Mutation{Kind: crdt.SetKind}, next)
	next.Actor = 2
	_, ok := crdt.ParseCounter(changeBoth(t, encoded, count(0, "another actor"), next))
	require.False(t, ok)
}

// TestEncodedCounterTakesBackARepeat: a merge with a ballot that has lost can leave one actor with an id twice.
func TestEncodedCounterTakesBackARepeat(t *testing.T) {
	a := &author{t: t, actor: 1}
	a.apply(count(5, "first"))
	a.apply(count(5, "other"))
	twice := bytes.Replace(a.state.Append(nil), []byte("other"), []byte("first"), 1)
	after := changeBoth(t, twice, count(1, "next"), vclock.Dot{Stamp: a.stamp + 1, Actor: 1})
	require.Equal(t, 1, bytes.Count(after, []byte("first")))
}

// TestParseCounterRefuses: it takes nothing that Decode refuses.
func TestParseCounterRefuses(t *testing.T) {
	a := &author{t: t, actor: 1}
	for _, id := range []string{"a", "b", "c"} {
		a.apply(count(1, id))
	}
	whole := a.state.Append(nil)
	for i := range whole {
		_, ok := crdt.ParseCounter(whole[:i])
		require.False(t, ok)
		for _, other := range []byte{0, 1, 2, 3, 'a', 0x7f, 0x80, 0xff} {
			damaged := bytes.Clone(whole)
			damaged[i] = other
			if _, ok := crdt.ParseCounter(damaged); ok {
				s, err := crdt.Decode(damaged)
				require.NoError(t, err)
				require.Equal(t, crdt.CounterKind, s.Kind())
			}
		}
	}
}

// TestEncodedCounterIsNotDecoded: a change into memory that is large enough allocates next to nothing.
func TestEncodedCounterIsNotDecoded(t *testing.T) {
	a := &author{t: t, actor: 1}
	for i := range crdt.MaxRequests {
		a.apply(count(1, fmt.Sprintf("%032d", i)))
	}
	before := a.state.Append(nil)
	memory := make([]byte, 0, 2*len(before))
	var start, end runtime.MemStats
	runtime.ReadMemStats(&start)
	c, ok := crdt.ParseCounter(before)
	_, err := c.AppendApplied(memory, count(1, "more"), vclock.Dot{Stamp: a.stamp + 1, Actor: 1}, nil)
	runtime.ReadMemStats(&end)
	require.True(t, ok)
	require.NoError(t, err)
	require.Less(t, end.TotalAlloc-start.TotalAlloc, uint64(len(before)))
}
