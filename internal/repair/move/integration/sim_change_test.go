//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// withData runs a scenario on a cluster that holds keys and tombstones. Afterwards just their
// owners must have them.
func withData(t *testing.T, o *kvtest.Options, scenario func(c *kvtest.Cluster)) {
	t.Helper()
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitStableMembership(c)
		c.Settle()
		a := newArchivist(c)
		a.write(c.Node(0), 400)
		a.write(c.Node(0), 100)
		require.Greater(c.T, len(a.holds), 400)
		scenario(c)
		sim.AwaitStableMembership(c)
		sim.AwaitConvergence(c, 2*time.Minute)
		sim.ReportViolations(c, a.violations())
	})
}

// slowMoves lets the data of withData take some ten seconds to move.
func slowMoves(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 2 << 10 }

// carryOut runs a change to its end, and gives all that it told.
func carryOut(ctx context.Context, db *kvstore.DB, change kvstore.Change) (told []kvstore.Progress, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	for p, failed := range db.Change(ctx, change) {
		told, err = append(told, p), failed
	}
	return told, err
}

// carryOutAside is carryOut in the background.
func carryOutAside(db *kvstore.DB, change kvstore.Change) <-chan error {
	ended := make(chan error, 1)
	go func() {
		_, err := carryOut(ctx, db, change)
		ended <- err
	}()
	return ended
}

func mustChange(c *kvtest.Cluster, node int, change kvstore.Change) {
	c.T.Helper()
	_, err := carryOut(ctx, c.Node(node).DB(), change)
	require.NoError(c.T, err)
}

func statusAt(c *kvtest.Cluster, node int) kvstore.Status {
	c.T.Helper()
	s, err := c.Node(node).DB().Status(ctx)
	require.NoError(c.T, err)
	return s
}

// shares are the partitions of each member.
func shares(c *kvtest.Cluster, node int) map[string]int {
	all := map[string]int{}
	for _, m := range statusAt(c, node).Members {
		all[m.ID] = m.Partitions
	}
	return all
}

func awaitWaiting(c *kvtest.Cluster, node int, reason string) {
	c.T.Helper()
	sim.WaitUntil(c, 2*time.Minute, reason, func() bool {
		p := statusAt(c, node).Change
		return p != nil && strings.Contains(p.Waiting, reason)
	})
}

func awaitCopying(c *kvtest.Cluster, node int) {
	c.T.Helper()
	sim.WaitUntil(c, time.Minute, "data to move", func() bool {
		p := statusAt(c, node).Change
		return p != nil && p.Partitions > 0
	})
}

// TestSimStartSmall: a node without a listener becomes the first of three, and is alone again.
// No call fails meanwhile.
func TestSimStartSmall(t *testing.T) {
	listens := false
	withData(t, &kvtest.Options{Nodes: 1, Spares: 2, Configure: func(_ int, o *kvstore.Options) {
		if !listens {
			o.Listen, o.Seeds = "", nil
		}
	}}, func(c *kvtest.Cluster) {
		require.ErrorIs(c.T, c.Node(0).DB().Leave(ctx), kvstore.ErrInvalid)
		_, err := carryOut(ctx, c.Node(0).DB(), kvstore.Change{Add: []ring.Node{{ID: "n1"}}})
		require.ErrorContains(c.T, err, "Options.Listen")
		c.Stop(0)
		listens = true
		c.Restart(0)
		w := &sim.RandomClients{C: c, Keys: 20, ThinkTime: 5 * time.Millisecond, Nodes: []int{0}}
		w.Start(2)
		defer w.Stop()
		c.Restart(1)
		c.Restart(2)
		c.Ready()
		require.Equal(c.T, map[string]int{"n0": 64, "n1": 64, "n2": 64}, shares(c, 2))
		require.Nil(c.T, statusAt(c, 2).Change)
		for _, i := range []int{1, 2} {
			require.NoError(c.T, c.Node(i).DB().Leave(ctx))
			c.Retire(i)
		}
		w.Stop()
		for _, op := range c.History() { // some have deadlines of milliseconds
			require.True(c.T, op.Err == "" || strings.Contains(op.Err, "deadline") && op.End-op.Start < 50*time.Millisecond, op.Err)
		}
		c.Stop(0)
		listens = false
		c.Restart(0)
		c.Check()
	})
}

// TestSimChangeAsPlanned: nodes that come a minute apart get their data in one move, the one that
// Plan has told, and its progress shows in the loop, in Status and in events.
func TestSimChangeAsPlanned(t *testing.T) {
	effort.SkipInQuickRun(t)
	var events atomic.Int64
	withData(t, &kvtest.Options{Spares: 2, Configure: func(i int, o *kvstore.Options) {
		slowMoves(i, o)
		o.Events = &kvstore.EventListener{Moved: func(kvstore.Progress) { events.Add(1) }}
	}}, func(c *kvtest.Cluster) {
		db := c.Node(1).DB()
		change := kvstore.Change{Add: []ring.Node{{ID: "n3", Weight: 1}, {ID: "n4", Weight: 0.5}}, Remove: []string{"n0"}, Weights: map[string]float64{"n2": 0.7}}
		plan, err := db.Plan(ctx, change)
		require.NoError(c.T, err)
		var told []kvstore.Progress
		var asking sync.WaitGroup
		asking.Go(func() { told, err = carryOut(ctx, db, change) })
		awaitWaiting(c, 2, "n3 has not asked")
		c.Restart(3)
		c.Ready()
		time.Sleep(time.Minute)
		awaitWaiting(c, 3, "n4 has not asked")
		require.Zero(c.T, shares(c, 3)["n3"])
		sim.PutTestValue(c, 3, "through a joiner", 1)

		c.Restart(4)
		began := c.Now()
		awaitCopying(c, 2)
		s := statusAt(c, 2)
		require.True(c.T, s.Members[0].Leaving && s.Members[3].Joining && s.Members[3].Lacking > 1, s)
		asking.Wait()
		require.NoError(c.T, err)
		require.InDelta(c.T, 0, math.Log2(plan.Duration.Seconds()/(c.Now()-began).Seconds()), 1.5)
		require.True(c.T, slices.ContainsFunc(told, func(p kvstore.Progress) bool { return p.Rate > 0 && p.Left > 0 && p.Partitions < p.Total }))
		require.NotContains(c.T, fmt.Sprint(told), "remove it", "all were well")
		last := told[len(told)-1]
		require.Equal(c.T, []int{len(plan.Moves), len(plan.Moves)}, []int{last.Partitions, last.Total})
		require.InDelta(c.T, 0, math.Log2(float64(plan.Bytes)/float64(last.Bytes)), 1.5)
		require.Greater(c.T, events.Load(), int64(2))
		for _, m := range plan.Moves {
			require.Contains(c.T, db.Ring().Owners(m.Partition), int32(db.Ring().Index(m.To)))
		}
		for _, m := range plan.Members {
			require.Equal(c.T, m.After, shares(c, 4)[m.ID], m.ID)
		}
		require.ErrorIs(c.T, sim.TryAwaitReady(c, 0), kvstore.ErrJoinRefused)
		c.Retire(0)
	})
}

// TestSimAbortChange: a change is given up while it waits for a node, and while data moves.
func TestSimAbortChange(t *testing.T) {
	withData(t, &kvtest.Options{Spares: 1, Configure: slowMoves}, func(c *kvtest.Cluster) {
		before, change := shares(c, 0), kvstore.Change{Add: []ring.Node{{ID: "n3"}}, Remove: []string{"n2"}}
		require.NoError(c.T, c.Node(1).DB().AbortChange(ctx), "there is none")

		soon, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_, err := carryOut(soon, c.Node(0).DB(), change)
		require.ErrorIs(c.T, err, kvstore.ErrTimeout)
		require.ErrorContains(c.T, err, "n3 has not asked")
		sim.AwaitStableMembership(c)

		for _, starts := range []bool{false, true} {
			ended := carryOutAside(c.Node(0).DB(), change)
			if awaitWaiting(c, 1, "n3 has not asked"); starts {
				c.Restart(3)
				awaitCopying(c, 1)
				sim.PutTestValue(c, 3, "meanwhile", 1)
			}
			require.NoError(c.T, c.Node(1).DB().AbortChange(ctx))
			require.ErrorIs(c.T, <-ended, kvstore.ErrAborted)
			require.Equal(c.T, before, shares(c, 2))
		}
		require.ErrorIs(c.T, sim.TryAwaitReady(c, 3), kvstore.ErrJoinRefused)
		c.Retire(3)
		sim.RequireTestValue(c, 2, "meanwhile", 1)
	})
}

// TestSimLeaveOverRestarts: a change goes on after a power cut everywhere, from where it was.
func TestSimLeaveOverRestarts(t *testing.T) {
	effort.SkipInQuickRun(t)
	withData(t, &kvtest.Options{Nodes: 4, Spares: 1, Configure: func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 1 << 10 }}, func(c *kvtest.Cluster) {
		soon, cancel := context.WithTimeout(ctx, 12*time.Second)
		defer cancel()
		require.ErrorContains(c.T, c.Node(0).DB().Leave(soon), "the change goes on")
		for i := range 4 {
			c.Crash(i)
		}
		for i := range 4 {
			c.Restart(i)
		}
		c.Ready()
		require.Greater(c.T, statusAt(c, 1).Change.Partitions, 15)
		mustChange(c, 1, kvstore.Change{})
		require.NoError(c.T, c.Node(0).DB().Leave(ctx))
		_, err := c.Node(0).DB().Put(ctx, "k", nil)
		require.ErrorIs(c.T, err, kvstore.ErrNotReady)
		require.True(c.T, kvstore.Retryable(err))
		time.Sleep(time.Minute)
		_, err = c.Node(0).DB().Put(ctx, "k", nil)
		require.False(c.T, kvstore.Retryable(err))
		c.Retire(0)
		c.Restart(0) // the name is free
	})
}

// TestSimChangeByOptions: options act when they are new, and otherwise undo no Change.
func TestSimChangeByOptions(t *testing.T) {
	var third kvstore.Options
	withData(t, &kvtest.Options{Nodes: 4, Spares: 1, Configure: func(i int, o *kvstore.Options) {
		if o.N = 3; i == 3 {
			o.Weight, o.Zone, o.Proxy = third.Weight, third.Zone, third.Proxy
		}
	}}, func(c *kvtest.Cluster) {
		restart := func(weight float64, zone string) {
			c.T.Helper()
			c.Stop(3)
			c.Restart(3)
			c.Ready()
			mustChange(c, 0, kvstore.Change{})
			s := statusAt(c, 0)
			require.Equal(c.T, []any{weight, zone, 2}, []any{s.Members[3].Weight, s.Members[3].Zone, s.N})
		}
		mustChange(c, 0, kvstore.Change{Weights: map[string]float64{"n3": 2}, N: 2})
		restart(2, "")
		third.Zone = "east"
		restart(2, "east")
		mustChange(c, 3, kvstore.Change{Zones: map[string]string{"n3": ""}})
		third.Proxy = true
		restart(0, "")
		sim.WaitUntil(c, time.Minute, "the drop", func() bool { return len(sim.LocalRecords(c, 3)) == 0 })
		third.Proxy, third.Weight = false, 0.5
		restart(0.5, "")

		mustChange(c, 0, kvstore.Change{Weights: map[string]float64{"n3": 3}})
		c.Retire(3)
		c.Restart(3) // in the place of its lost disk
		sim.AwaitStableMembership(c)
		sim.AwaitDataRecovered(c, time.Minute)
		restart(3, "")
	})
}

// TestSimChangeWaits: a change says whom it waits for, and goes on when its advice is followed.
func TestSimChangeWaits(t *testing.T) {
	effort.SkipInQuickRun(t)
	t.Run("a dead member", func(t *testing.T) {
		withData(t, &kvtest.Options{Spares: 1}, func(c *kvtest.Cluster) {
			c.Retire(0)
			c.Restart(3)
			c.Ready()
			sim.PutTestValue(c, 3, "k", 1)
			awaitWaiting(c, 3, "n0 does not answer")
			require.NoError(c.T, c.Node(3).DB().Remove(ctx, "n0"))
			require.Equal(c.T, map[string]int{"n1": 64, "n2": 64, "n3": 64}, shares(c, 1))
		})
	})
	t.Run("a dead member is replaced", func(t *testing.T) {
		withData(t, &kvtest.Options{Spares: 1}, func(c *kvtest.Cluster) {
			c.Retire(0)
			for _, i := range []int{1, 2} { // so that nobody remembers its version
				c.Stop(i)
			}
			c.Restart(1)
			c.Restart(2)
			c.Ready()
			ended := carryOutAside(c.Node(1).DB(), kvstore.Change{Add: []ring.Node{{ID: "n3"}}, Remove: []string{"n0"}})
			c.Restart(3)
			require.NoError(c.T, <-ended)
		})
	})
	t.Run("a leaver that dies", func(t *testing.T) {
		withData(t, &kvtest.Options{Nodes: 4, Configure: slowMoves}, func(c *kvtest.Cluster) {
			ended := carryOutAside(c.Node(0).DB(), kvstore.Change{Remove: []string{"n3"}})
			awaitCopying(c, 0)
			c.Retire(3)
			awaitWaiting(c, 0, "n3 does not answer")
			require.NoError(c.T, c.Node(1).DB().Remove(ctx, "n3"))
			require.NoError(c.T, <-ended)
		})
	})
	t.Run("a joiner's clock", func(t *testing.T) {
		withData(t, &kvtest.Options{Nodes: 1, Spares: 1}, func(c *kvtest.Cluster) {
			c.Skew(1, time.Hour)
			c.Restart(1)
			awaitWaiting(c, 0, "clock")
			time.Sleep(time.Minute)
			sim.PutTestValue(c, 0, "k", 1)
			require.Zero(c.T, shares(c, 0)["n1"])
			c.Skew(1, 0)
		})
	})
	t.Run("a frozen member", func(t *testing.T) {
		withData(t, &kvtest.Options{Nodes: 4, Configure: slowMoves}, func(c *kvtest.Cluster) {
			ended := carryOutAside(c.Node(1).DB(), kvstore.Change{N: 4})
			awaitCopying(c, 1)
			c.Freeze(0, time.Minute)
			awaitWaiting(c, 1, "n0 does not answer")
			sim.PutTestValue(c, 2, "k", 1)
			require.NoError(c.T, <-ended)
		})
	})
	t.Run("members far apart", func(t *testing.T) {
		withData(t, &kvtest.Options{Spares: 1, Distance: func(int, int) time.Duration { return 300 * time.Millisecond }}, func(c *kvtest.Cluster) {
			c.Restart(3)
		})
	})
}

// TestSimGrowWhenFull: members whose volumes are full get room by more members.
func TestSimGrowWhenFull(t *testing.T) {
	effort.SkipInQuickRun(t)
	withData(t, &kvtest.Options{Spares: 3}, func(c *kvtest.Cluster) {
		value, random := make([]byte, 32<<10), rand.NewChaCha8([32]byte{})
		fill := func(i int) error {
			_, _ = random.Read(value)
			_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("large", i), value, kvstore.All)
			return err
		}
		for i := range 3 {
			c.Node(i).Disk().SetCapacity(24 << 20)
		}
		for i := 0; !errors.Is(fill(i), kvstore.ErrNoSpace); i++ {
			require.Less(c.T, i, 5000)
		}
		for i := 3; i < 6; i++ {
			c.Restart(i)
		}
		sim.AwaitStableMembership(c)
		time.Sleep(time.Minute)
		for i := range 30 {
			require.NoError(c.T, fill(-i))
		}
	})
}

// TestSimChangeRefused: what makes no sense changes nothing, not even the format.
func TestSimChangeRefused(t *testing.T) {
	withData(t, nil, func(c *kvtest.Cluster) {
		db := c.Node(0).DB()
		before := db.Ring()
		for _, bad := range []kvstore.Change{
			{Add: []ring.Node{{ID: "n1"}}}, {Add: []ring.Node{{}}}, {Add: []ring.Node{{ID: "a\nb"}}}, {Add: make([]ring.Node, 1<<16)},
			{Add: []ring.Node{{ID: strings.Repeat("x", 300)}}}, {Add: []ring.Node{{ID: "x", Weight: math.Inf(1)}}},
			{Remove: []string{"n0", "n1", "n2"}}, {Remove: []string{""}}, {N: -1}, {N: 17}, {N: 256 + 3},
			{Weights: map[string]float64{"n1": math.NaN()}}, {Weights: map[string]float64{"n0": 0, "n1": 0, "n2": 0}},
			{Weights: map[string]float64{"n1": 2}, Remove: []string{"n1"}}, {Zones: map[string]string{"x": "a"}},
			{Zones: map[string]string{"n1": strings.Repeat("x", 300)}},
		} {
			_, err := carryOut(ctx, db, bad)
			require.ErrorIs(c.T, err, kvstore.ErrInvalid)
		}
		mustChange(c, 0, kvstore.Change{})
		mustChange(c, 0, kvstore.Change{N: 3, Weights: map[string]float64{"n1": 1}})
		c.Stop(1)
		c.Stop(2)
		require.ErrorIs(c.T, db.Remove(ctx, "n1"), kvstore.ErrUnavailable)
		c.Restart(1)
		c.Restart(2)
		c.Settle()
		require.Same(c.T, before, db.Ring())
	})
}

// TestSimBackupOfTheFirst: a backup from when the node was alone asks its seeds before it serves.
func TestSimBackupOfTheFirst(t *testing.T) {
	withData(t, &kvtest.Options{Nodes: 1, Spares: 2}, func(c *kvtest.Cluster) {
		backup := c.Node(0).Disk().CrashSynced()
		c.Restart(1)
		c.Restart(2)
		sim.AwaitStableMembership(c)
		sim.PutTestValue(c, 0, "later", 1)
		c.Stop(0)
		c.PutDisk(0, backup)
		c.Restart(0)
		c.Ready()
		sim.RequireTestValue(c, 0, "later", 1)
		sim.AwaitDataRecovered(c, time.Minute)
	})
}

// TestSimRecoversOnceReplicated: when N has risen from 1, damage is recovered without a restart.
func TestSimRecoversOnceReplicated(t *testing.T) {
	withData(t, &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.N = 1 }}, func(c *kvtest.Cluster) {
		mustChange(c, 0, kvstore.Change{N: 3})
		sim.Flush(c, 1)
		sim.CorruptFile(c, 1, sim.TableFilePaths(c, 1)[0])
		_ = probe.Scrub(c.Node(1).DB())
		sim.WaitUntil(c, time.Minute, "the recovery", func() bool { return c.Node(1).DB().Metrics().Healed > 0 })
	})
}

// TestSimAllLeave: if all members leave at once, one is refused and has all keys.
func TestSimAllLeave(t *testing.T) {
	withData(t, &kvtest.Options{Nodes: 4, MaxDelay: 30 * time.Millisecond}, func(c *kvtest.Cluster) {
		var leaving sync.WaitGroup
		for i, n := range c.Nodes() {
			leaving.Go(func() {
				if n.DB().Leave(ctx) == nil {
					c.Stop(i)
				}
			})
		}
		leaving.Wait()
		require.Len(c.T, c.Running(), 1)
	})
}
