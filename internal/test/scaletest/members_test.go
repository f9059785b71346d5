//go:build system || invariants

package scaletest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

const clusterName = "orchard"

func named(id string) topology.Member {
	return topology.Member{Node: ring.Node{ID: id, Weight: 1}, Addr: id + ":7000", UID: ring.Token(id)}
}

func numbered(i, zones int) topology.Member {
	m := named(fmt.Sprintf("node-%04d", i))
	m.Zone = fmt.Sprint("zone-", i%zones)
	return m
}

func firstMembers(count, zones int) (members []topology.Member) {
	for i := range count {
		members = append(members, numbered(i, zones))
	}
	return members
}

// founded returns the first epoch of a cluster. The members must be sorted by ID.
func founded(t *testing.T, q, n int, members []topology.Member) *topology.Epoch {
	var nodes []ring.Node
	for _, m := range members {
		nodes = append(nodes, m.Node)
	}
	r, err := ring.New(q, n, nodes)
	require.NoError(t, err)
	return &topology.Epoch{Cluster: [16]byte{1}, Name: clusterName, Number: 1, Members: members, Ring: r}
}
