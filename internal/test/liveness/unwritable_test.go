//go:build system || invariants

package liveness

import (
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

var value = []byte("v")

// failDisks gives the nodes' disks a fault, and waits until each node has noticed and has told the others.
func failDisks(c *kvtest.Cluster, fault kvtest.DiskFault, nodes ...int) {
	for _, i := range nodes {
		c.FailDisk(i, fault)
	}
	for range 5 {
		for _, i := range nodes {
			_, _ = c.Node(i).DB().Put(c.T.Context(), "early", value) // It may fail in any way.
		}
		time.Sleep(time.Second)
	}
}

// fillDisks leaves the nodes' volumes with only the space that is reserved for deletes.
func fillDisks(c *kvtest.Cluster, nodes ...int) {
	for _, i := range nodes {
		disk := c.Node(i).Disk()
		disk.SetCapacity(disk.Used() + 1<<20)
	}
	l := newLedger(c.Seed)
	hasSpace := func(i int) bool { return probe.Store(c.Node(i).DB()).Engine().Full() == nil }
	sim.WaitUntil(c, 5*time.Minute, "the volumes to fill", func() bool {
		var b kvstore.Batch
		for range 20 {
			b.Put(l.NewKey(), []byte(l.newValue()))
		}
		_ = c.Node(0).DB().Apply(c.T.Context(), &b, kvstore.One) // It fails once all volumes are full.
		// The next flush may free space, so the volumes must stay full for long enough that all members know.
		if slices.ContainsFunc(nodes, hasSpace) {
			return false
		}
		time.Sleep(15 * time.Second)
		return !slices.ContainsFunc(nodes, hasSpace)
	})
}

func forwardedCalls(c *kvtest.Cluster) (total uint64) {
	for _, n := range c.Running() {
		total += n.DB().Metrics().Forwards
	}
	return total
}

func TestSimAllDisksFullFailAtOnce(t *testing.T) {
	for name, fill := range map[string]func(c *kvtest.Cluster){
		"over quota": func(c *kvtest.Cluster) { failDisks(c, kvtest.DiskOverQuota, 0, 1, 2) },
		"full":       func(c *kvtest.Cluster) { fillDisks(c, 0, 1, 2) },
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				ctx := t.Context()
				client := c.Client(nil)
				fill(c)
				forwards := forwardedCalls(c)
				began := c.Now()
				for _, s := range []kvstore.Store{c.Node(0).DB(), client} {
					var b kvstore.Batch
					b.Put("a", value)
					b.Put("b", value)
					_, putErr := s.Put(ctx, "k", value)
					_, conditionalErr := s.Put(ctx, "k", value, kvstore.IfAbsent)
					for _, err := range []error{putErr, conditionalErr, s.Apply(ctx, &b), s.Counter("n").Add(ctx, 1)} {
						require.ErrorIs(t, err, kvstore.ErrNoSpace)
						require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
					}
				}
				require.Less(t, c.Now()-began, 100*time.Millisecond)
				require.Equal(t, forwards, forwardedCalls(c))
				require.Zero(t, client.Metrics().Retries+client.Metrics().Redirects)
			})
		})
	}
}

// Forwarding such a write would store it at one owner, and leave its outcome unknown.
func TestSimHopelessWriteIsNotForwarded(t *testing.T) {
	for _, test := range []struct {
		name    string
		sick    []int
		stopped []int
		level   kvstore.Consistency
	}{
		{"all owners are needed", []int{0}, nil, kvstore.All},
		{"another owner is down", []int{0}, []int{1}, kvstore.Quorum},
		{"another disk has failed", []int{0, 1}, nil, kvstore.Quorum},
	} {
		t.Run(test.name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				for _, i := range test.stopped {
					c.Stop(i)
				}
				failDisks(c, kvtest.DiskReadOnly, test.sick...)
				_, err := c.Node(0).DB().Put(t.Context(), "k", value, test.level)
				require.ErrorIs(t, err, kvstore.ErrReadOnly)
				require.ErrorIs(t, err, syscall.EROFS)
				require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
				_, err = c.Node(2).DB().Get(t.Context(), "k", kvstore.One)
				require.ErrorIs(t, err, kvstore.ErrNotFound)

				_, err = c.Node(0).DB().Put(t.Context(), "k", value, kvstore.One)
				require.NoError(t, err, "one healthy owner is enough")
			})
		})
	}
}

func TestSimForwardedWriteOfUnknownOutcomeIsNotRepeated(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		failDisks(c, kvtest.DiskReadOnly, 0)
		forwards := forwardedCalls(c)
		c.SlowDisk(1, 50*time.Millisecond)
		c.SlowDisk(2, 50*time.Millisecond)
		time.AfterFunc(25*time.Millisecond, func() { c.Partition([]int{0}) })
		_, err := c.Node(0).DB().Put(t.Context(), "k", value)
		require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err), "%v", err)
		require.Equal(t, forwards+1, forwardedCalls(c))
		_, err = c.Node(1).DB().Get(t.Context(), "k")
		require.NoError(t, err)
	})
}

// The burst is larger than what the other members together coordinate at a time.
func TestSimBurstAtUnwritableNode(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		failDisks(c, kvtest.DiskReadOnly, 0)
		var callers sync.WaitGroup
		for i := range 800 {
			callers.Go(func() {
				_, err := c.Node(0).DB().Put(t.Context(), fmt.Sprint(i), value)
				assert.NoError(t, err)
			})
		}
		callers.Wait()
	})
}

func TestSimClientAvoidsUnwritableNode(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		client := c.Client(nil)
		failDisks(c, kvtest.DiskReadOnly, 0)
		forwards := forwardedCalls(c)
		for i := range 30 {
			_, err := client.Put(t.Context(), fmt.Sprint(i), value)
			require.NoError(t, err)
			time.Sleep(10 * time.Millisecond)
			_, err = client.Get(t.Context(), fmt.Sprint(i), kvstore.One)
			require.NoError(t, err, "the read went to the stale owner")
		}
		require.Equal(t, forwards, forwardedCalls(c))
	})
}

func TestSimWritesStayUnlessAnotherDiskIsBetter(t *testing.T) {
	for name, prepare := range map[string]func(c *kvtest.Cluster){
		"a slow sync": func(c *kvtest.Cluster) { c.SlowDisk(0, 300*time.Millisecond) },
		"all disks are slow": func(c *kvtest.Cluster) {
			for i := range c.Nodes() {
				c.SlowDisk(i, time.Second)
			}
			failDisks(c, kvtest.DiskHealthy, 0, 1, 2)
		},
		"the disk has recovered": func(c *kvtest.Cluster) {
			failDisks(c, kvtest.DiskOverQuota, 0)
			c.FailDisk(0, kvtest.DiskHealthy)
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				prepare(c)
				// After an idle time, the next write must wait until the clock has saved a new upper bound.
				time.Sleep(time.Minute)
				forwards := forwardedCalls(c)
				_, err := c.Node(0).DB().Put(t.Context(), "k", value)
				require.NoError(t, err)
				require.Equal(t, forwards, forwardedCalls(c))
			})
		})
	}
}

// A ballot would preempt concurrent writes of the key. With slow syncs, that made them fail at every attempt.
func TestSimReadBesideStaleOwnerRunsNoBallot(t *testing.T) {
	large := make([]byte, 500_000) // A full owner may still accept a small value.
	for name, sicken := range map[string]func(c *kvtest.Cluster){
		"full":      func(c *kvtest.Cluster) { fillDisks(c, 0) },
		"read-only": func(c *kvtest.Cluster) { failDisks(c, kvtest.DiskReadOnly, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				sicken(c)
				for _, n := range c.Nodes() {
					_, err := c.Node(1).DB().Put(t.Context(), n.ID(), large, kvstore.IfAbsent)
					require.NoError(t, err)
					ballots := n.DB().Metrics().Ballots
					_, err = n.DB().Get(t.Context(), n.ID())
					require.NoError(t, err)
					require.Equal(t, ballots, n.DB().Metrics().Ballots, "at %s", n.ID())
				}
			})
		})
	}
}

// The node makes more writes than it can have in flight, and none of them reaches its own disk.
func TestSimHungDiskDoesNotUseUpCalls(t *testing.T) {
	if !effort.IsTortureRun() {
		t.Skip("a long test; runs with KVTEST_SIZE=torture")
	}
	const callers, callsEach = 100, 180
	o := &kvtest.Options{Stall: 2 * time.Minute, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 256 << 20 }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		failDisks(c, kvtest.DiskHung, 0)
		var running sync.WaitGroup
		for i := range callers {
			running.Go(func() {
				var err error
				for n := 0; n < callsEach && err == nil; n++ {
					err = c.Node(0).DB().Counter(fmt.Sprint(i)).Add(t.Context(), 1)
				}
				assert.NoError(t, err)
			})
		}
		running.Wait()
	})
}
