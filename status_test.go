package kvstore

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStatusStringTellsOfDowntime(t *testing.T) {
	owner := MemberStatus{Partitions: 8, SafeToStop: true}
	proxy, needed, joiner, remote := owner, owner, owner, owner
	proxy.Partitions, needed.SafeToStop, joiner.Joining, remote.DataCenter = 0, false, true, "west"
	table := func(n, atRisk int, members ...MemberStatus) string {
		return Status{Epoch: 1, N: n, AtRisk: atRisk, Members: members}.String()
	}

	require.Regexp(t, `3 replicas wanted,.*\neach key has 1 replica.*\nnode .*\n.* yes, with downtime\n$`, table(3, 8, owner))
	require.Regexp(t, `(?s)has 1 replica.* downtime\n.* yes\n$`, table(3, 8, owner, proxy))
	require.Contains(t, table(3, 8, owner, joiner, joiner), "has 1 replica")
	require.Regexp(t, `(?s)has 2 replicas.* downtime\n.* no\n$`, table(3, 8, owner, needed))
	require.Regexp(t, `2 replicas, .*\neach key has 2 replicas`, table(2, 8, owner, owner, owner))
	require.NotRegexp(t, "wanted|each key|downtime", table(3, 0, owner, owner, owner))
	require.NotRegexp(t, "wanted|each key|downtime", table(2, 0, owner, owner, remote, remote))
}

func TestStatusStringBeforeJoining(t *testing.T) {
	require.Equal(t, "n1 has not joined cluster shop\n", Status{NodeID: "n1", Cluster: "shop"}.String())
}
