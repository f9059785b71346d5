//go:build system || invariants

package integration_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// In these races each message takes 10 ms. So the owners promise a ballot after 10 ms, its calls decide after 20 ms,
// and the other owners get its record after 30 ms.

// meanwhile makes a call, and lets something happen so long after it has begun.
func meanwhile(call func(), after time.Duration, happens func()) {
	together(2, func(i int) {
		if i == 0 {
			call()
			return
		}
		time.Sleep(after)
		happens()
	})
}

// beginWith gives "key" a value, and waits until no ballot expects further plain writes.
func beginWith(t *testing.T, c *kvtest.Cluster, value string) {
	put(t, db(c, 0), "other", "so that ballots have begun", kvstore.IfAbsent)
	put(t, db(c, 0), "key", value, kvstore.All)
	time.Sleep(time.Second)
}

// TestSimLateCallAwaitsTheNextBallot: a call that begins during a prepare must see what has been written since the owners answered.
func TestSimLateCallAwaitsTheNextBallot(t *testing.T) {
	sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
		beginWith(t, c, "old")
		decline := func(want string) func() {
			return func() {
				var seen string
				_, err := db(c, 0).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
					seen = string(it.Value)
					return nil, errDeclined
				})
				require.ErrorIs(t, err, errDeclined)
				require.Equal(t, want, seen)
			}
		}
		meanwhile(decline("old"), 12*time.Millisecond, func() {
			acknowledged := plainRecord(c, 1, 0, "new")
			together(3, func(i int) { copyTo(t, c, i, "key", acknowledged) })
			decline("new")()
		})
	})
}

var errDeclined = errors.New("declined")

// TestSimOvertakenUpdateRunsAgain: a put reaches all owners before the record of an Update, and so leaves no receipts.
func TestSimOvertakenUpdateRunsAgain(t *testing.T) {
	sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
		beginWith(t, c, "1")
		meanwhile(func() {
			it, err := db(c, 0).Update(ctx, "key", increment)
			require.NoError(t, err)
			require.Equal(t, "11", string(it.Value))
		}, 12*time.Millisecond, func() {
			overtaking := plainRecord(c, 1, 0, "10")
			together(3, func(i int) { copyTo(t, c, i, "key", overtaking) })
		})
	})
}

// TestSimBallotLeadsAmongPlainWrites: after one put, a second one is on its way when an Update begins. It is stamped above the
// first ballot, and would wipe out that one's record where one owner has had it and one cannot tell.
func TestSimBallotLeadsAmongPlainWrites(t *testing.T) {
	sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
		beginWith(t, c, "0")
		c.Partition([]int{2})
		first, second := plainRecord(c, 1, 0, "1"), plainRecord(c, 1, 15*time.Millisecond, "10")
		together(2, func(i int) { copyTo(t, c, i, "key", first) })
		meanwhile(func() {
			it, err := db(c, 0).Update(ctx, "key", increment)
			require.NoError(t, err)
			require.Equal(t, "11", string(it.Value))
		}, 26*time.Millisecond, func() {
			together(2, func(i int) { copyTo(t, c, i, "key", second) })
		})
	})
}

// TestSimChangeOutlastsALostBallot: an element is added under a ballot that is preempted, and takes effect through the
// next one. The ballot in between has not seen it, and a change at One on top of that one claims its first dot.
func TestSimChangeOutlastsALostBallot(t *testing.T) {
	sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
		beginWith(t, c, "")
		var lost uint64
		meanwhile(func() {
			require.NoError(t, db(c, 0).Set("set").Add(ctx, "x"))
		}, 22*time.Millisecond, func() {
			for _, node := range []int{1, 2} {
				probe.Store(db(c, node)).Ballots.EndLeasesEarly(time.Now(), func(uint64) bool { return true })
			}
			lost = promise(t, c, "set", 1, 2)
		})
		low := vclock.Dot{Stamp: lost + 1, Actor: 1}
		seen := vclock.History{}.Add(paxos.WriteIDForBallot(lost))
		state, err := crdt.State{}.See(seen).Apply(crdt.Mutation{Kind: crdt.SetKind, Add: []string{"y"}}, low)
		require.NoError(t, err)
		copyTo(t, c, 2, "set", replica.FromSet(vclock.Set{History: seen}.Write(seen, vclock.Sibling{Dot: low, Value: state.Append(nil)})))

		elements, err := db(c, 0).Set("set").Elements(ctx, kvstore.All)
		require.NoError(t, err)
		require.Equal(t, []string{"x", "y"}, elements)
	})
}
