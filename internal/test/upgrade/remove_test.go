//go:build (system || invariants) && unix

package upgrade

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// testDeadOldMember kills an old member, removes it, and restarts it with the old version.
func testDeadOldMember(t *testing.T, before, after build) {
	testRemoval(t, before, after,
		func(n *node) { n.kill() },
		func(n *node) { n.start(t, before) })
}

// testFrozenOldMember removes a frozen old member, which then wakes up still ready but in an outdated epoch.
func testFrozenOldMember(t *testing.T, before, after build) {
	testRemoval(t, before, after,
		func(n *node) { require.NoError(t, n.process.Process.Signal(syscall.SIGSTOP)) },
		func(n *node) { require.NoError(t, n.process.Process.Signal(syscall.SIGCONT)) })
}

// testRemoval makes the upgraded members remove an unreachable old member. When that member returns, it must
// acknowledge no writes and resurrect no data. Once upgraded, it must report that it was removed.
func testRemoval(t *testing.T, before, after build, away, back func(*node)) {
	nodes := smallCluster(t, 4)
	others, removed := nodes[:3], nodes[3]
	startAll(t, nodes, before)
	old, changed, deleted := fill(t, removed, "old"), newSpread("changed"), newSpread("deleted")
	slices.Concat(changed, deleted).put(t, removed, "old")
	away(removed)
	for _, n := range others {
		n.stop(t)
		n.start(t, after)
	}
	awaitAll(t, others)
	others[0].must(t, question{Do: "remove member", Value: removed.ID})
	awaitSettled(t, others)
	for _, n := range others {
		changed.checkShare(t, n)
	}
	changed.put(t, others[0], "new")
	deleted.put(t, others[0], "")

	finish := load(t, others)
	back(removed)
	checkOutOfService(t, removed, slices.Concat(changed, deleted), 2*time.Second)
	removed.stop(t)
	removed.start(t, after)
	removed.awaitRefusal(t, "ErrJoinRefused", "was removed")
	finish()
	awaitSettled(t, others)
	for _, n := range others {
		old.check(t, n)
		changed.check(t, n, "new")
		deleted.check(t, n, "")
	}
}

// checkOutOfService repeatedly calls n on all keys for the given duration. No call at Quorum may succeed.
func checkOutOfService(t *testing.T, n *node, keys spread, during time.Duration) {
	t.Helper()
	var last string
	for i, began := 0, time.Now(); i < len(keys) || time.Since(began) < during; i++ {
		for _, do := range []string{"put", "beside", "get", "delete"} {
			q := question{Do: do, Key: keys[i%len(keys)], Value: "from outside", Within: 100 * time.Millisecond}
			a, err := n.ask(q)
			require.NoError(t, err)
			require.NotEmpty(t, a.Error, "%s has acknowledged %+v after %v", n.ID, q, time.Since(began))
			last = a.Error
		}
	}
	t.Logf("%s: %s", n.ID, last)
}
