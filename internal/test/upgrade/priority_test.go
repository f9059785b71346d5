//go:build (system || invariants) && unix

package upgrade

import (
	"crypto/rand"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A join is not interrupted while a proposer runs 0.10.0. If that release returns during the replacement, it completes
// both the replacement and the join.
func TestOldProposerAndAnInterruptedJoin(t *testing.T) {
	skipUnlessThorough(t)
	after, before := buildPresent(t), buildReleased(t, "0.10.0", rollingFiles...)
	nodes := smallCluster(t, 6)
	proposer, dead, observer, joiner := nodes[0], nodes[1], nodes[2], nodes[5]
	for _, n := range nodes {
		n.MoveRate = 4000
	}
	joiner.MoveRate = 100
	restart := func(n *node, b build) {
		n.stop(t)
		n.start(t, b)
	}
	holdsData := func(n *node) bool {
		return slices.Contains(observer.must(t, question{Do: "owners"}).Values, n.ID)
	}
	await := func(what string, isMet func() bool) {
		t.Helper()
		for began := time.Now(); !isMet(); time.Sleep(pollInterval) {
			require.Less(t, time.Since(began), 2*time.Minute, what)
		}
	}

	proposer.start(t, before)
	for _, n := range nodes[1:5] {
		n.start(t, after)
	}
	awaitAll(t, nodes[:5])
	values := map[string]string{}
	for i := range 100 {
		key := fmt.Sprint("key", i)
		for range 150 {
			values[key] += rand.Text()
		}
		observer.must(t, question{Do: "put", Key: key, Value: values[key]})
	}
	joiner.start(t, after)
	await("the join", func() bool { return holdsData(joiner) })

	dead.kill()
	// The removal goes on after its caller has given up, which leaves time for each proposer's turn.
	a, err := observer.ask(question{Do: "remove member", Value: dead.ID, Within: 2 * restPeriod})
	require.NoError(t, err)
	require.Contains(t, a.Error, "the change goes on")
	require.True(t, holdsData(joiner))

	restart(proposer, after)
	await("the interruption", func() bool { return !holdsData(joiner) })
	restart(proposer, before)
	require.True(t, holdsData(dead), "the replacement still runs")
	await("the replacement", func() bool { return !holdsData(dead) })
	await("the second join", func() bool { return holdsData(joiner) })

	joiner.MoveRate = 0
	restart(joiner, after)
	awaitSettled(t, slices.Delete(slices.Clone(nodes), 1, 2))
	for key, value := range values {
		require.Equal(t, []string{value}, joiner.must(t, question{Do: "get", Key: key}).Values)
	}
}
