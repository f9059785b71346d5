package ring

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCarry(t *testing.T) {
	nodes := named(5, 2)
	r, err := New(16, 3, append(slices.Clone(nodes), Node{ID: "~goes"}))
	require.NoError(t, err)
	next, err := r.Carry(9, append(slices.Clone(nodes), Node{ID: "!comes"}), func(p int) uint64 { return uint64(p) })
	require.NoError(t, err)
	require.EqualValues(t, 9, next.Epoch())
	require.Zero(t, next.Index("!comes"), "so all other indexes shift")
	require.Negative(t, next.Index("~goes"))
	for p := range 16 {
		for i, owner := range r.Owners(p) {
			require.Equal(t, r.Nodes()[owner], next.Nodes()[next.Owners(p)[i]])
		}
		require.EqualValues(t, min(max(p, 1), 9), next.Changed(p))
		require.EqualValues(t, 1, r.Changed(p))
	}
	b, _ := next.AppendBinary(nil)
	_, err = Decode(b)
	require.NoError(t, err)

	_, err = next.Carry(8, nodes, next.Changed)
	require.Error(t, err, "an earlier epoch")
	id, zone := nodes[0].ID, nodes[0].Zone
	for name, instead := range map[string][]Node{
		"an owner less":  nil,
		"an owner more":  {nodes[0], {ID: "new", Weight: 1}},
		"another weight": {{ID: id, Zone: zone, Weight: 2}},
		"another zone":   {{ID: id, Zone: "other", Weight: 1}},
		"an id twice":    {nodes[0], {ID: id}},
	} {
		_, err := r.Carry(2, append(instead, nodes[1:]...), r.Changed)
		require.Error(t, err, name)
	}
}
