//go:build (system || invariants) && unix

package upgrade

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// testBusyKey makes all members update one key, and add to a touched counter, during a rolling upgrade with one
// downgrade. Paxos ballots of both versions compete, and each call must still count once.
func testBusyKey(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	nodes[0].must(t, question{Do: "count", Key: "writers"})
	nodes[0].must(t, question{Do: "touch", Key: "writers"})
	finishLoad := load(t, nodes)

	var running sync.WaitGroup
	var stop atomic.Bool
	finish := func() { stop.Store(true); running.Wait() }
	defer finish()
	updaters := make([]updater, len(nodes))
	for i, n := range nodes {
		running.Go(func() {
			for !stop.Load() && !t.Failed() {
				updaters[i].add(t, n, 1)
			}
		})
	}
	for _, step := range []struct {
		node int
		to   build
	}{{1, after}, {1, before}, {0, after}, {1, after}, {2, after}} {
		roll(t, nodes, step.to, nodes[step.node])
		for i := range updaters {
			want := updaters[i].count.Load() + 10
			require.Eventually(t, func() bool { return updaters[i].count.Load() >= want }, time.Minute, 10*time.Millisecond, "updates at %s", nodes[i].ID)
		}
	}
	finish()
	finishLoad()
	for i, n := range nodes {
		require.True(t, updaters[i].add(t, n, 0), "the last update at %s", n.ID)
	}
}

// An updater has a count of its own in a value that it shares with others.
type updater struct {
	count   atomic.Int64 // as of the last success
	unknown int64        // additions since then that may have taken effect
}

// add adds delta to the count through n, and reports whether the update succeeded. On success it checks the new
// count.
func (u *updater) add(t *testing.T, n *node, delta int64) bool {
	a, err := n.ask(question{Do: "tally", Key: "busy", Value: n.ID, Delta: delta})
	if err != nil || a.Error != "" {
		if err != errDown && a.Applied != kvstore.NotApplied.String() {
			u.unknown += delta
		}
		time.Sleep(10 * time.Millisecond)
		return false
	}
	least := u.count.Swap(a.Count) + delta
	assert.GreaterOrEqual(t, a.Count, least, "an update at %s is lost", n.ID)
	assert.LessOrEqual(t, a.Count, least+u.unknown, "an update at %s took effect twice", n.ID)
	u.unknown = 0
	return true
}

// testExclusion checks that IfAbsent and locks exclude callers of the other version, whichever version most owners
// run. Fencing tokens must increase from holder to holder.
func testExclusion(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	var token int64
	for _, upgraded := range nodes[:2] {
		roll(t, nodes, after, upgraded)
		for _, pair := range [][2]*node{{nodes[2], upgraded}, {upgraded, nodes[2]}} {
			holder, other := pair[0], pair[1]
			name := holder.ID + " before " + other.ID
			holder.must(t, question{Do: "claim", Key: name, Value: holder.ID})
			a, err := other.ask(question{Do: "claim", Key: name, Value: other.ID})
			require.NoError(t, err)
			require.Equal(t, kvstore.NotApplied.String(), a.Applied, name)
			require.Equal(t, []string{holder.ID}, other.must(t, question{Do: "get", Key: name}).Values)

			next := holder.must(t, question{Do: "lock", Key: "lock"}).Count
			require.Greater(t, next, token, name)
			token = next
			require.Zero(t, other.must(t, question{Do: "lock", Key: "lock"}).Count, name)
			holder.must(t, question{Do: "unlock"})
		}
	}
}
