//go:build system || invariants

package simulation

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// Node 2 loses unsynced writes, and node 1 falls silent before node 2 has recovered. Node 1 may now have the only copy
// of an acknowledged write, so an Update must wait for it. The check of progress has to allow that, although the
// crash is long ago and two of the three owners are reachable.
func TestSimProgressNeedsCompleteOwners(t *testing.T) {
	s := &sim{dice: dice{rand.New(rand.NewPCG(1, 0))}}
	s.world = world{nodes: 3, replicas: 3, zones: 1, centres: 1, delay: time.Millisecond}
	s.async = time.Second
	kvtest.Run(t, 1, s.options(), func(c *kvtest.Cluster) {
		s.Cluster = c
		s.awaitWhole()
		k := s.newKey(register, s.dice)
		caller := s.newCaller(&act{levels: []kvstore.Consistency{kvstore.Quorum}, ttls: []time.Duration{0}}, s.dice)
		caller.node = 2
		caller.kv = s.Node(2)
		runUpdate := func() *op {
			o := caller.begin("update", k)
			caller.run(o, update(0))
			return o
		}
		begin := func(name string, node int) {
			h := &harm{fault: named(faults, name), nodes: []int{node}, from: s.Now(), to: never}
			h.end = h.begin(s, h)
			s.harms = append(s.harms, h)
		}
		require.NoError(s.T, runUpdate().err)

		begin("crash", 2)
		s.mendAll()
		s.SlowDisk(2, redial) // Node 2 connects to the others, but cannot finish recovering.
		time.Sleep(redial + time.Millisecond)
		s.SlowDisk(2, 0)
		begin("silent node", 1)
		time.Sleep(time.Second)
		blocked := runUpdate()
		require.Equal(s.T, kvstore.NotApplied, blocked.outcome)
		require.Greater(s.T, blocked.end-blocked.start, s.patience(), "%v", blocked)
		endsInTime(s, k.ops, func(o *op, why string) { s.T.Errorf("%v: %s", o, why) })

		// Once node 2 has recovered, the same silence is no excuse.
		s.mendAll()
		s.awaitWhole()
		begin("silent node", 1)
		served := runUpdate()
		require.NoError(s.T, served.err)
		served.owners = s.ownersOf(k)
		require.True(s.T, s.reaches(served, served.end))
	})
}
