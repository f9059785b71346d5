package crdt_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/vclock"
)

// BenchmarkMergeMaps merges two maps whose 1,000 fields all differ.
func BenchmarkMergeMaps(b *testing.B) {
	var mutations []crdt.Mutation
	for i := range 1000 {
		field := crdt.Field{Name: fmt.Sprint("field ", i), Kind: crdt.RegisterKind}
		mutations = append(mutations, crdt.Mutation{Kind: crdt.MapKind, Field: field, Value: []byte("value")})
	}
	x, err := crdt.State{}.ApplyToFields(mutations, vclock.Dot{Stamp: 1, Actor: 1})
	require.NoError(b, err)
	y, err := crdt.State{}.ApplyToFields(mutations, vclock.Dot{Stamp: 1, Actor: 2})
	require.NoError(b, err)
	b.Run("states", func(b *testing.B) {
		for b.Loop() {
			_, err := x.Merge(y)
			require.NoError(b, err)
		}
	})
	b.Run("encoded", func(b *testing.B) {
		first, second := x.Append(nil), y.Append(nil)
		for b.Loop() {
			_, err := crdt.MergeEncoded(first, second)
			require.NoError(b, err)
		}
	})
}
