//go:build (system || invariants) && unix

package upgrade

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/nodetest/probe"
)

// testRefusedChanges checks that every membership change fails while one member is old, and names that member. The
// failed changes must leave no trace: after the last upgrade and a crash, the whole cluster can still be
// downgraded.
func testRefusedChanges(t *testing.T, before, after build) {
	nodes := smallCluster(t, 5)
	startAll(t, nodes, before)
	old := fill(t, nodes[0], "old")
	for _, n := range nodes[:4] {
		n.stop(t)
		n.start(t, after)
	}
	awaitAll(t, nodes)

	var asking sync.WaitGroup // each waits some seconds for news of the old member
	for i, q := range []question{
		{Do: "add member", Value: "n5"},
		{Do: "weigh member", Value: "n0", Delta: 2},
		{Do: "leave"},
		{Do: "remove member", Value: "n4"},
	} {
		asking.Go(func() {
			a, err := nodes[i].ask(q)
			assert.NoError(t, err, q.Do)
			assert.Equal(t, []string{"ErrNotReady"}, a.Kinds, q.Do)
			assert.Regexp(t, `later than 0\.1\.0.*: n4$`, a.Error, q.Do)
		})
	}
	asking.Wait()

	roll(t, nodes, after, nodes[4])
	awaitSettled(t, nodes)
	later := fill(t, nodes[4], "later")
	for _, n := range nodes {
		n.kill()
	}
	startAll(t, nodes, before)
	old.check(t, nodes[0])
	later.check(t, nodes[0])
}

// testLateDowngrade downgrades a member that was down when format 2 began, so the old version still opens its
// directory. The change must wait until the member is upgraded again, and no write that the member acknowledges
// meanwhile may be lost.
func testLateDowngrade(t *testing.T, before, after build) {
	nodes := smallCluster(t, 4)
	members, late, joiner := nodes[:3], nodes[2], nodes[3]
	startAll(t, members, before)
	keys := newSpread("spread")
	keys.put(t, late, "old")
	roll(t, members, after, late, members[0], members[1]) // the others hear of its version as they start
	late.stop(t)
	joiner.start(t, after)
	joiner.must(t, question{Do: "member"})

	finish := load(t, members)
	late.start(t, before)
	late.must(t, question{Do: "ready", Delta: 3})
	keys.put(t, late, "new")
	a, err := joiner.ask(question{Do: "settled", Within: 2 * time.Second})
	require.NoError(t, err)
	require.Contains(t, a.Error, "changing:")
	require.Contains(t, a.Error, late.ID+": it runs version 0.1.0")
	roll(t, nodes, after, late)
	awaitSettled(t, nodes)
	finish()
	keys.checkShare(t, joiner)
	keys.check(t, joiner, "new")
}

// testStrippedDowngrade downgrades two members that hold a record whose value was stripped as expired. They must
// treat the key as expired and be able to write it again.
func testStrippedDowngrade(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	nodes[0].must(t, question{Do: "brief", Key: "session", Value: "for an hour"})
	kept := fill(t, nodes[0], "kept")
	nodes[0].must(t, question{Do: "put", Key: "kept/brief", Value: "for an hour"}) // or it would be stripped too
	roll(t, nodes, after, nodes...)
	awaitSettled(t, nodes) // A pending hint would restore the value, which has not really expired.
	for _, n := range nodes {
		n.stop(t)
	}
	for i, b := range []build{before, before, after} {
		require.NoError(t, probe.DiscardTTLValuesOnStoppedNode(nodes[i].Dir))
		nodes[i].start(t, b)
	}
	awaitAll(t, nodes)
	for _, n := range nodes {
		n.must(t, question{Do: "repair"})
		require.True(t, n.must(t, question{Do: "get", Key: "session"}).NotFound, n.ID)
		require.NotContains(t, n.must(t, question{Do: "scan"}).Values, "session", n.ID)
	}
	nodes[1].must(t, question{Do: "update", Key: "session", Value: "again"})
	for _, n := range nodes {
		require.Equal(t, []string{"again"}, n.must(t, question{Do: "get", Key: "session"}).Values, n.ID)
		kept.check(t, n)
	}
}
