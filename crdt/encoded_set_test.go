package crdt_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/vclock"
)

// TestEncodedSetAgreesWithState: three authors change and merge a set, so that actors come and go, and
// elements have several dots. Each change is made in both forms.
func TestEncodedSetAgreesWithState(t *testing.T) {
	names := []string{"", "a", "ab", "b", "c", strings.Repeat("c", 127), strings.Repeat("c", 128), "d"}
	agreeOnSets(t, names, 3000)
	for i := range 100 { // These take several entries of the index.
		names = append(names, fmt.Sprint("b", i))
	}
	agreeOnSets(t, names, 500)
}

func agreeOnSets(t *testing.T, names []string, changes uint64) {
	random := rand.New(rand.NewPCG(1, 2))
	some := func() (picked []string) {
		for range random.IntN(4) {
			picked = append(picked, names[random.IntN(len(names))])
		}
		return picked
	}
	var states [3]crdt.State
	for stamp := uint64(1); stamp <= changes; stamp++ {
		i := random.IntN(len(states))
		before, err := states[i].Merge(states[random.IntN(len(states))])
		require.NoError(t, err)
		m, d := crdt.Mutation{Kind: crdt.SetKind, Add: some(), Drop: some()}, vclock.Dot{Stamp: stamp, Actor: uint64(i)}
		seen := vclock.History{V: []vclock.Dot{{Stamp: stamp, Actor: 9}}}
		states[i], err = before.See(seen).Apply(m, d)
		require.NoError(t, err)
		if before.Kind() == 0 {
			continue
		}

		encoded, err := crdt.ParseSet(before.Append(nil))
		require.NoError(t, err)
		require.Equal(t, before.Context(), encoded.Context())
		for _, name := range names {
			require.Equal(t, before.Contains(name), encoded.Contains(name))
		}
		after, err := encoded.See(seen).AppendApplied([]byte("before"), m, d)
		require.NoError(t, err)
		require.Equal(t, states[i].Append([]byte("before")), after)
	}
}

// TestParseSetRefuses: a damaged set is refused, unless it is the one encoding of another set.
func TestParseSetRefuses(t *testing.T) {
	left, right := &author{t: t, actor: 1}, &author{t: t, actor: 2}
	left.apply(crdt.Mutation{Kind: crdt.SetKind, Add: []string{"a", "b"}})
	right.apply(crdt.Mutation{Kind: crdt.SetKind, Add: []string{"b", "c"}})
	left.merge(right)
	whole := left.state.Append(nil)
	for i := range whole {
		_, err := crdt.ParseSet(whole[:i])
		require.ErrorIs(t, err, crdt.ErrMalformed)
		for _, other := range []byte{0, 1, 2, 'a', 'c', 0x7f, 0x80, 0xff} {
			damaged := bytes.Clone(whole)
			damaged[i] = other
			if _, err := crdt.ParseSet(damaged); err == nil {
				s, err := crdt.Decode(damaged)
				require.NoError(t, err)
				require.Equal(t, damaged, s.Append(nil))
				require.IsIncreasing(t, s.Elements())
			}
		}
	}

	// Names are compared eight bytes at a time, and also across the entries of the index.
	var names []string
	for i := range 40 {
		names = append(names, fmt.Sprintf("%02d-element-%02d-%02d", i/20, i/2, i))
	}
	long := &author{t: t, actor: 1}
	long.apply(crdt.Mutation{Kind: crdt.SetKind, Add: names})
	for i := 1; i < len(names); i++ {
		for _, earlier := range []string{names[0], names[i-1]} {
			_, err := crdt.ParseSet(bytes.Replace(long.state.Append(nil), []byte(names[i]), []byte(earlier), 1))
			require.ErrorIs(t, err, crdt.ErrMalformed)
		}
	}

	unseen := bytes.Clone(whole)
	unseen[len(unseen)-1] = 0xff // The stamp of the last dot is now beyond the context.
	_, err := crdt.ParseSet(unseen)
	require.ErrorIs(t, err, crdt.ErrMalformed)

	counter := &author{t: t, actor: 1}
	counter.apply(count(1, ""))
	_, err = crdt.ParseSet(counter.state.Append(nil))
	require.ErrorIs(t, err, crdt.ErrKind)
}

// TestEncodedSetIsNotDecoded: a change allocates little more than its result.
func TestEncodedSetIsNotDecoded(t *testing.T) {
	var names []string
	for i := range 1000 {
		names = append(names, fmt.Sprintf("element/%08d", i))
	}
	a := &author{t: t, actor: 1}
	a.apply(crdt.Mutation{Kind: crdt.SetKind, Add: names})
	before := a.state.Append(nil)
	var start, end runtime.MemStats
	runtime.ReadMemStats(&start)
	s, err := crdt.ParseSet(before)
	require.NoError(t, err)
	_, err = s.AppendApplied(nil, crdt.Mutation{Kind: crdt.SetKind, Add: []string{"more"}}, vclock.Dot{Stamp: a.stamp + 1, Actor: 1})
	runtime.ReadMemStats(&end)
	require.NoError(t, err)
	require.Less(t, end.TotalAlloc-start.TotalAlloc, uint64(2*len(before)))
}
