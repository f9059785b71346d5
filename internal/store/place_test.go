package store

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

func TestStreamingMayLack(t *testing.T) {
	var nodes []ring.Node
	var members []topology.Member
	for _, id := range "abcde" {
		nodes = append(nodes, ring.Node{ID: string(id)})
		members = append(members, topology.Member{Node: nodes[len(nodes)-1]})
	}
	ownedBy := func(owners ...int) *ring.Ring {
		weighted := append([]ring.Node(nil), nodes...)
		for _, i := range owners {
			weighted[i].Weight = 1
		}
		r, err := ring.New(16, 3, weighted)
		require.NoError(t, err)
		return r
	}
	for name, c := range map[string]struct {
		to   *ring.Ring
		lost bool
		want bool
	}{
		"two new owners":                      {to: ownedBy(0, 3, 4)},
		"one takes the place of a lost owner": {to: ownedBy(0, 2, 3), lost: true},
		"two new owners, and an old one lost": {to: ownedBy(0, 3, 4), lost: true, want: true},
	} {
		e := &topology.Epoch{Members: members, Ring: ownedBy(0, 1, 2), Move: &topology.Move{To: c.to}, Standings: make([]topology.Standing, len(members))}
		e.Standings[1].Lost = c.lost
		require.Equal(t, c.want, (&Place{Epoch: e}).mayNewOwnersGetDifferentData(e.Ring.NewSet(0)), name)
	}
}
