package topology

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/ring"
)

func member(id string) Member {
	return Member{Node: ring.Node{ID: id, Weight: 1}, Addr: id + ":1", UID: ring.Token(id)}
}

// made gives a function that takes the results of a call which must succeed.
func made(t testing.TB) func(*Epoch, error) *Epoch {
	return func(e *Epoch, err error) *Epoch {
		t.Helper()
		require.NoError(t, err)
		return e
	}
}

// chainOf is a chain of format 1 that ends with a member for each letter.
func chainOf(t testing.TB, letters string) []*Epoch {
	var all []Member
	for _, id := range letters {
		all = append(all, member(string(id)))
	}
	first := made(t)(Bootstrap([16]byte{1}, simName, all[0], 16, 3, false))
	return []*Epoch{first, made(t)(first.withNewOwners(all[1:]))}
}

func allFit(e *Epoch) []Report { return slices.Repeat([]Report{{Answered: true}}, len(e.Members)) }

// Old and new owners together must fit the bits of a quorum.
func TestMostHolders(t *testing.T) {
	swap := func(owners int) (*Epoch, error) {
		var all []Member
		for i := range owners {
			all = append(all, member(fmt.Sprint("n", i)))
			all[i].DataCenter = []string{"", "b", "c", "d"}[i/ring.MaxReplicas]
		}
		ok := made(t)
		e := ok(ok(Bootstrap([16]byte{1}, simName, all[0], 1, ring.MaxReplicas, false)).withNewOwners(all[1:]))
		return ok(e.Admit(member("new"))).WithChange(Change{Leave: []string{"n0"}})
	}
	e := made(t)(swap(ring.MaxOwners - 1))
	e, _ = e.Advance(allFit(e), 1)
	require.Len(t, e.Holders(0), ring.MaxOwners)
	_, err := swap(ring.MaxOwners)
	require.ErrorContains(t, err, "65 old and new owners")
}

func TestExpel(t *testing.T) {
	e := made(t)(chainOf(t, "abcde")[1].Admit(member("f")))
	e, _ = e.Advance(allFit(e), 1)
	before := encoded(e)
	for _, ids := range [][]string{{"d", "e"}, {"c", "d", "e"}} {
		one, forced, err := e.Expel(ids...)
		require.NoError(t, err)
		require.Equal(t, len(ids) > 2, forced)
		require.Equal(t, forced, one.Number > e.Number+forcedEpochGap)
		require.True(t, one.supersedes(e, e.Hash()))
		require.Equal(t, e.Move.Since, one.Move.Since)
		for i, m := range one.Members {
			require.Equal(t, slices.Contains(ids, m.ID), one.Standings[i].Expelled)
		}
		for p := range one.Ring.Partitions() {
			require.Equal(t, one.Number, one.Ring.Changed(p))
		}

		slices.Reverse(ids)
		other, _, err := made(t)(DecodeEpoch(before)).Expel(append(ids, "e")...)
		require.NoError(t, err)
		require.Equal(t, one.Hash(), other.Hash(), "another member makes the same")
		_, err = one.Abort()
		require.Error(t, err)
	}
	_, _, err := e.Expel("a", "b", "c", "d", "e", "f")
	require.Error(t, err)
	require.Equal(t, before, encoded(e))
}

func TestMajorityLost(t *testing.T) {
	e := made(t)(chainOf(t, "abc")[1].WithChange(Change{Lose: []string{"c"}}))
	_, err := e.WithChange(Change{Lose: []string{"b"}})
	require.ErrorIs(t, err, ErrMajorityLost)
}

// N goes from 2 to 1 and a member is lost meanwhile. The move must not end with that one as the
// only owner of anything, for the other owner would drop the last copy.
func TestLostWhileNShrinks(t *testing.T) {
	e := chainOf(t, "abc")[1]
	for e = made(t)(e.WithChange(Change{N: 2})); !e.Settled(); {
		e, _ = e.Advance(allFit(e), 1)
	}
	e, _ = made(t)(e.WithChange(Change{N: 1})).Advance(allFit(e), 1)
	for e = made(t)(e.WithChange(Change{Lose: []string{"c"}})); !e.Settled(); {
		e, _ = e.Advance(allFit(e), 1)
		require.Empty(t, e.Unsure().List(), "epoch %d", e.Number)
	}
	require.Equal(t, 1, e.Ring.N())
}
