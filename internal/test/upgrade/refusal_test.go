//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// refusalOf returns the advice with which the present version refuses the old node n.
func refusalOf(n *node) string {
	return fmt.Sprintf("the node %q runs release 0.10.0 or older; upgrade all nodes to 0.11.0 first", n.ID)
}

// whyNotReady requires that n does not become ready, and returns the reason.
func whyNotReady(t *testing.T, n *node) string {
	t.Helper()
	a, err := n.ask(question{Do: "member", Within: 5 * time.Second})
	require.NoError(t, err)
	require.Contains(t, a.Kinds, "ErrNotReady")
	t.Log(a.Error)
	return a.Error
}

// A member that is upgraded alone refuses the old ones, which go on without it. It can go back.
func testNewMemberAmongOld(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	old := fill(t, nodes[0], "old")
	nodes[2].stop(t)
	nodes[2].start(t, after)
	require.Contains(t, whyNotReady(t, nodes[2]), refusalOf(nodes[0]))
	meanwhile := fill(t, nodes[0], "meanwhile")
	roll(t, nodes, before, nodes[2])
	old.check(t, nodes[2])
	meanwhile.check(t, nodes[2])
}

// Empty nodes of the present version, and its clients, refuse an old seed. The nodes join once the seed is upgraded.
func testNewNodesWithOldSeed(t *testing.T, before, after build) {
	seed, joiners, kept := startRefusedJoiners(t, before, after)
	for _, n := range joiners {
		require.Contains(t, whyNotReady(t, n), refusalOf(seed))
	}
	a, err := joiners[0].ask(question{Do: "dial", Key: "clients", Value: seed.Listen, Delta: 1, Within: 3 * time.Second})
	require.NoError(t, err)
	require.Contains(t, a.Error, refusalOf(seed))
	awaitAll(t, []*node{seed})

	roll(t, append(joiners, seed), after, seed)
	kept.check(t, joiners[0])
}

// Empty nodes of the old version are refused by a new seed, which logs why.
func testOldNodesWithNewSeed(t *testing.T, before, after build) {
	seed, joiners, kept := startRefusedJoiners(t, after, before)
	for _, n := range joiners {
		require.Contains(t, whyNotReady(t, n), "no common protocol version")
	}
	log, err := os.ReadFile(seed.process.LogFile)
	require.NoError(t, err)
	require.Contains(t, string(log), "runs release 0.10.0 or older; upgrade all nodes")
	awaitAll(t, []*node{seed})

	for _, n := range joiners {
		n.stop(t)
		n.start(t, after)
	}
	awaitAll(t, append(joiners, seed))
	kept.check(t, joiners[0])
}

// startRefusedJoiners fills a cluster of one node, and then starts two empty nodes that have it as a seed. They are
// as many as they expect, so only the refusal keeps them from forming a second cluster.
func startRefusedJoiners(t *testing.T, ofSeed, ofJoiners build) (seed *node, joiners []*node, kept contents) {
	t.Helper()
	nodes := smallCluster(t, 3)
	seed, joiners = nodes[0], []*node{nodes[1], nodes[2]}
	startAll(t, nodes[:1], ofSeed)
	kept = fill(t, seed, "kept")
	for _, n := range joiners {
		n.Seeds = []string{seed.Listen, joiners[0].Listen, joiners[1].Listen}
		n.Expect = len(joiners)
		n.start(t, ofJoiners)
	}
	return seed, joiners, kept
}
