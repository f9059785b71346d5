package crdt_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/vclock"
)

// TestChangeAllocatesForNoPart: to read a value, change it and write it down takes about as many allocations
// for many elements or request ids as for a few.
func TestChangeAllocatesForNoPart(t *testing.T) {
	for name, mutation := range map[string]func(part string) crdt.Mutation{
		"elements":    func(part string) crdt.Mutation { return crdt.Mutation{Kind: crdt.SetKind, Add: []string{part}} },
		"request ids": func(part string) crdt.Mutation { return crdt.Mutation{Kind: crdt.CounterKind, Delta: 1, Request: part} },
	} {
		allocations := func(parts int) float64 {
			a := &author{t: t, actor: 1}
			for i := range parts {
				a.apply(mutation(fmt.Sprint("part ", i)))
			}
			encoded := a.state.Append(nil)
			return testing.AllocsPerRun(10, func() {
				s, err := crdt.Decode(encoded)
				require.NoError(t, err)
				s, err = s.Apply(mutation("one more"), vclock.Dot{Stamp: a.stamp + 1, Actor: 1})
				require.NoError(t, err)
				s.Append(nil)
			})
		}
		require.LessOrEqual(t, allocations(crdt.MaxRequests), allocations(4)+5, name)
	}
}

func TestChangeOfManyElements(t *testing.T) {
	a := &author{t: t, actor: 1}
	a.apply(crdt.Mutation{Kind: crdt.SetKind, Add: []string{"f", "b", "d", "b", "h"}})
	before := a.state
	add, drop := []string{"i", "d", "a", "i", "e"}, []string{"h", "d", "c", "b", "h", "e"}
	a.apply(crdt.Mutation{Kind: crdt.SetKind, Add: add, Drop: drop})
	require.Equal(t, []string{"a", "d", "e", "f", "i"}, a.state.Elements())
	require.Equal(t, []string{"b", "d", "f", "h"}, before.Elements())
	require.Equal(t, []string{"i", "d", "a", "i", "e"}, add, "the caller's lists keep their order")
	require.Equal(t, []string{"h", "d", "c", "b", "h", "e"}, drop)
}
