//go:build system || invariants

package nodetest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimSkewWithinBounds: clocks differ by nearly MaxClockOffset, and writes go
// round the nodes one after the other. Each is above the last: the one with the
// slow clock is told of the newer dot and stamps again.
func TestSimSkewWithinBounds(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		for i, d := range []time.Duration{-240 * time.Millisecond, 0, 240 * time.Millisecond} {
			c.Skew(i, d)
		}
		last := sim.PutTestValue(c, 2, "k", 0)
		for id := 1; id < 60; id++ {
			if id%3 == 2 { // the next writer, with the slow clock, hears nothing of this write
				c.Cut(1, 0)
				c.Cut(2, 0)
			}
			v := sim.PutTestValue(c, id%3, "k", id)
			c.Heal()
			if id%3 == 2 {
				last = v
				continue
			}
			require.True(c.T, v.After(last), "write %d at node %d", id, id%3)
			sim.RequireTestValue(c, (id+1)%3, "k", id)
			last = v
		}
		var raisedTimestamps uint64
		for _, n := range c.Nodes() {
			raisedTimestamps += n.DB().Metrics().Restamps
		}
		require.NotZero(c.T, raisedTimestamps)
		c.Check()
	})
}

// TestSimSlowClockBecomesReady: a node with a slow clock becomes ready after a
// restart though the others, whose clocks are ahead of it, keep it busy.
func TestSimSlowClockBecomesReady(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		c.Skew(0, 240*time.Millisecond)
		c.Skew(1, -240*time.Millisecond)
		w := &sim.RandomClients{C: c, Keys: 5, Nodes: []int{0}, ThinkTime: time.Millisecond}
		w.Start(3)
		defer w.Stop()
		time.Sleep(time.Second)
		c.Crash(1)
		c.Restart(1)
		c.Ready()
		w.Stop()
		c.Check()
	})
}

// TestSimStampsSurviveRestart: what a node wrote before it lost power, with a
// clock that is then set back, does not shadow what it writes afterwards; and no
// version is used twice.
func TestSimStampsSurviveRestart(t *testing.T) {
	for _, back := range []time.Duration{400 * time.Millisecond, 3 * time.Second, time.Hour} {
		t.Run(fmt.Sprint(back), func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Ready()
				for id := range 20 {
					sim.PutTestValue(c, 1, "k", id)
				}
				c.Crash(1)
				c.Skew(1, -back)
				c.Restart(1)
				if back > time.Minute {
					// It must not issue stamps before its clock has passed those of its
					// former life, which is long.
					require.ErrorIs(c.T, putError(c, 1), kvstore.ErrNotReady)
					c.Skew(1, 0)
				}
				c.Ready()
				if back > time.Second && back < time.Minute {
					// Its clock is too far from the others' to issue any: another node does.
					require.NoError(c.T, putError(c, 1))
					require.NotZero(c.T, c.Node(1).DB().Metrics().Forwards)
					c.Skew(1, 0)
					time.Sleep(sim.ClockJumpDetectionTime)
				}
				for id := range 20 {
					sim.PutTestValue(c, 1, "k", 100+id)
					sim.RequireTestValue(c, 0, "k", 100+id)
				}
				c.Skew(1, 0)
				c.Check()
			})
		})
	}
}

func putError(c *kvtest.Cluster, node int) error {
	_, err := c.Node(node).Put(ctx, "refused", check.NewTestValue("refused", int(c.Now()), 80))
	return err
}

// TestSimClockFarAhead: the clock of one node jumps ahead, or back. No call fails, there or
// elsewhere, neither before the node has noticed nor after, nor when its clock is put right;
// and no stamp follows it.
func TestSimClockFarAhead(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, wrong := range wrongClocks {
		t.Run(fmt.Sprint(wrong), func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Settle()
				time.Sleep(sim.ClockJumpDetectionTime)
				id := 0
				turns := func(n int) {
					c.T.Helper()
					for range n {
						for node := range 3 {
							key := fmt.Sprint("key", id%10)
							v := sim.PutTestValue(c, node, key, id)
							require.WithinDuration(c.T, time.Now(), probe.WallTimeOfVersion(v), time.Second)
							sim.RequireTestValue(c, (node+1)%3, key, id)
							id++
						}
						time.Sleep(time.Duration(id%7) * 50 * time.Millisecond)
					}
				}
				turns(10)
				for range 3 {
					c.Skew(2, wrong)
					turns(60)
					c.Skew(2, 0)
					turns(60)
				}
				c.Check()
			})
		})
	}
}

// TestSimClockLeaps: clocks leap an hour ahead, for less time than their nodes take to
// notice, and are put right. No promise follows one clock, so every node takes writes
// again at once; and what a node has told of its stamps does not make it doubt its own
// directory after a clean restart.
func TestSimClockLeaps(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		sim.PutTestValue(c, 0, "k", 0)
		id := 1
		for i := range c.Nodes() {
			for range 300 { // the period is in no step with that of rounds
				c.Skew(i, time.Hour)
				time.Sleep(200 * time.Millisecond)
				sim.PutTestValue(c, (i+1)%3, "k", id)
				id++
				time.Sleep(200 * time.Millisecond)
				c.Skew(i, 0)
				time.Sleep(1700 * time.Millisecond)
			}
			c.Stop(i)
			c.Restart(i)
			c.Ready()
			c.Settle()
			for j := range c.Nodes() {
				_, err := c.Node(j).Put(ctx, "k", check.NewTestValue("k", id, 80), kvstore.All)
				require.NoError(c.T, err, "node %d, after leaps of %d", j, i)
				id++
				require.Zero(c.T, c.Node(j).DB().Metrics().Damages, "node %d, after leaps of %d", j, i)
			}
		}
		c.Check()
	})
}

// TestSimRaisingTheTimestampFails: a write that would have to be stamped above a dot that is
// too far ahead of the coordinator's clock fails; what its first attempt left is
// not called nothing.
func TestSimRaisingTheTimestampFails(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		c.Skew(0, 400*time.Millisecond)
		c.Skew(1, -400*time.Millisecond)
		c.Cut(0, 1) // node 1 hears nothing of the write, and soon enough of all else
		c.Cut(2, 1)
		sim.PutTestValue(c, 0, "k", 1)
		c.Heal()
		_, err := c.Node(1).Put(ctx, "k", check.NewTestValue("k", 2, 80))
		require.ErrorIs(c.T, err, kvstore.ErrPartial)
		require.ErrorContains(c.T, err, kvstore.ErrClockSkew.Error())
		require.Equal(c.T, kvstore.Unknown, kvstore.OutcomeOf(err))
		sim.RequireTestValue(c, 1, "k", 2, kvstore.One)
		c.Skew(0, 0)
		c.Skew(1, 0)
		c.Check()
	})
}

// TestSimForwardedAhead: a causal write that is handed to an owner whose clock is far
// ahead of the node's own is applied; the node, which would refuse the stamp elsewhere,
// says so.
func TestSimForwardedAhead(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		key := sim.KeyOwnedBy(c.Node(3).DB(), "n0", "n1", "n2")
		base := sim.PutTestValue(c, 0, key, 0)
		c.Skew(3, -300*time.Millisecond)
		for i := range 3 {
			c.Skew(i, 300*time.Millisecond)
		}
		time.Sleep(time.Millisecond)
		v, err := c.Node(3).Put(ctx, key, check.NewTestValue(key, 1, 80), kvstore.Replaces(base))
		require.NoError(c.T, err)
		require.True(c.T, v.After(base))
		sim.RequireTestValue(c, 0, key, 1)
		for i := range 4 {
			c.Skew(i, 0)
		}
		time.Sleep(sim.ClockJumpDetectionTime)
		c.Check()
	})
}

// TestSimStampsAfterPause: a node whose process stood still does not take the time that its
// questions were under way for a difference of the clocks: its writes are taken at once.
func TestSimStampsAfterPause(t *testing.T) {
	effort.SkipInQuickRun(t)
	for pause := 500 * time.Millisecond; pause < 8*time.Second; pause += 700 * time.Millisecond {
		sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			c.Freeze(0, pause)
			for end := c.Now() + pause + 3*time.Second; c.Now() < end; {
				err := c.Node(0).DB().Counter("k").Add(ctx, 1)
				// The others close their connections after about 6 s of silence, perhaps just as the node resumes.
				if pause < 6*time.Second || !errors.Is(err, kvstore.ErrUnavailable) {
					require.NoError(c.T, err, "after a pause of %v", pause)
				}
				time.Sleep(50 * time.Millisecond)
			}
			require.NoError(c.T, c.Node(0).DB().Counter("k").Add(ctx, 1), "3 s after a pause of %v", pause)
		})
	}
}
