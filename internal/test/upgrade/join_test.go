//go:build (system || invariants) && unix

package upgrade

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// whyWaiting is what Ready tells a joiner while some member is old.
const whyWaiting = "all members run a version later than 0.1.0"

// testWaitingJoiners checks that new nodes wait while one member is old, whichever version they contact, and that
// members can still be downgraded. After the last upgrade the new nodes join by themselves, which locks the old
// version out.
func testWaitingJoiners(t *testing.T, before, after build) {
	nodes := smallCluster(t, 6)
	members, joiners, all, oldJoiner := nodes[:3], nodes[3:5], nodes[:5], nodes[5]
	startAll(t, members, before)
	old, keys := fill(t, members[0], "old"), newSpread("spread")
	keys.put(t, members[0], "old")
	finish := load(t, members)
	roll(t, members, after, members[:2]...)

	joiners[1].Seeds = []string{members[2].Listen}
	for _, n := range joiners {
		n.start(t, after)
	}
	for _, b := range []build{before, after} {
		for _, n := range joiners {
			n.awaitRefusal(t, "ErrNotReady", whyWaiting)
		}
		roll(t, members, b, members[0])
	}

	members[2].stop(t)
	members[2].start(t, after)
	awaitSettled(t, all)
	finish()
	for _, n := range joiners {
		keys.checkShare(t, n)
		old.check(t, n)
	}

	oldJoiner.start(t, before)
	oldJoiner.awaitRefusal(t, "ErrJoinRefused", "upgrade this node")
	for i, n := range all {
		if i%2 == 0 {
			n.stop(t)
		} else {
			n.kill()
		}
		n.checkIncompatible(t, before)
	}
	startAll(t, all, after) // The failed attempts must have damaged nothing.
	old.check(t, members[1])
	keys.check(t, joiners[0], "old")
}

// testLoneNodeGrows upgrades a node that ran without a listener, and grows it into a cluster of three.
func testLoneNodeGrows(t *testing.T, before, after build) {
	nodes := cluster(t, 3)
	first, addr := nodes[0], nodes[0].Listen
	first.Listen = ""
	startAll(t, nodes[:1], before)
	old, keys := fill(t, first, "old"), newSpread("spread")
	keys.put(t, first, "old")
	first.stop(t)

	first.Listen = addr
	startAll(t, nodes, after)
	awaitSettled(t, nodes)
	for _, n := range nodes {
		keys.checkShare(t, n)
	}
	first.stop(t)
	first.checkIncompatible(t, before)
	old.check(t, nodes[1])
	fill(t, nodes[1], "later").check(t, nodes[2])
}

// awaitSettled waits until the nodes, which run the present version, are the members and have their data.
func awaitSettled(t *testing.T, nodes []*node) {
	t.Helper()
	awaitAll(t, nodes)
	var ids []string
	for _, n := range nodes {
		ids = append(ids, n.ID)
	}
	for _, n := range nodes {
		require.Equal(t, ids, n.must(t, question{Do: "settled"}).Values, n.ID)
	}
}
