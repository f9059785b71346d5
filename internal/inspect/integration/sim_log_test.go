//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/report"
)

// A clusterLog collects the lines of all nodes.
type clusterLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *clusterLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

// after lets simulated time pass, and returns the lines since the previous call.
func (l *clusterLog) after(c *kvtest.Cluster, d time.Duration) string {
	time.Sleep(d)
	l.mu.Lock()
	defer l.mu.Unlock()
	defer l.text.Reset()
	require.NotContains(c.T, l.text.String(), "secret-key")
	return l.text.String()
}

func runLogged(t *testing.T, configure func(*kvstore.Options), test func(*kvtest.Cluster, *clusterLog)) {
	log := new(clusterLog)
	sim.Run(t, 1, &kvtest.Options{Nodes: 3, Spares: 1, Configure: func(i int, o *kvstore.Options) {
		o.Logger = slog.New(slog.NewTextHandler(log, nil)).With("at", i)
		if configure != nil {
			configure(o)
		}
	}}, func(c *kvtest.Cluster) {
		c.Ready()
		sim.PutTestValue(c, 0, "secret-key", 1)
		require.NotRegexp(c.T, "WARN|ERROR", log.after(c, 10*time.Second))
		test(c, log)
	})
}

func TestSimLogOfLostQuorum(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		c.Crash(1)
		text := log.after(c, 30*time.Second)
		require.Regexp(c.T, `WARN.*n1 is unreachable.*advice="no answer from n1`, text)
		require.NotRegexp(c.T, "ERROR.*at=[02]", text)
		c.Crash(2)
		require.Regexp(c.T, `ERROR.*quorum is lost.*cannot do without n1, n2`, log.after(c, 150*time.Second))
		c.Restart(1)
		c.Restart(2)
		text = log.after(c, 20*time.Second)
		require.Regexp(c.T, `INFO.*quorum is back.*duration=2m`, text)
		require.Contains(c.T, text, "n1 is reachable again")
	})
}

func statusOf(c *kvtest.Cluster) kvstore.Status { return must(c.Node(0).DB().Status(c.T.Context())) }

func TestSimLogOfLostQuorumAdvisesLikeTheStatus(t *testing.T) {
	bucket := new(kvtest.Bucket)
	runLogged(t, func(o *kvstore.Options) {
		o.Archive = &kvstore.Archive{Bucket: bucket, Unencrypted: true}
	}, func(c *kvtest.Cluster, log *clusterLog) {
		c.Crash(1)
		c.Crash(2)
		text := log.after(c, 50*time.Second)
		require.Contains(c.T, statusOf(c).Advice, "restore the archive")
		require.Contains(c.T, text, statusOf(c).Advice)
	})
}

func TestSimLogOfLostQuorumLastsWhileAMemberLacksData(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		sim.PutIncompressible(c, 20, 4000, kvstore.All)
		sim.Flush(c, 1)
		c.Crash(1)
		c.Crash(2)
		require.Contains(c.T, log.after(c, 30*time.Second), "quorum is lost")
		sim.CorruptFile(c, 1, sim.TableFilePaths(c, 1)[0])
		c.Restart(1)
		for range 20 {
			_, _ = c.Node(1).DB().Usage(c.T.Context(), &report.UsageOptions{Exact: true}) // Reading finds the damage.
			time.Sleep(50 * time.Millisecond)
		}
		text := log.after(c, 30*time.Second)
		require.Positive(c.T, statusOf(c).NoQuorum)
		require.NotContains(c.T, text, "quorum is back")
		c.Restart(2)
		require.Contains(c.T, log.after(c, time.Minute), `quorum is back" at=0`)
	})
}

func TestSimLogOfLostDirectory(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		c.Crash(2)
		c.LoseDisk(2)
		time.Sleep(30 * time.Second)
		c.Restart(2)
		text := log.after(c, time.Minute)
		require.Regexp(c.T, `new epoch.*n2 was replaced`, text)
		require.Regexp(c.T, `WARN.*n2 has lost its directory`, text)
		require.Regexp(c.T, `WARN.*n2 is rebuilding`, text)
		require.Regexp(c.T, `n2 has rebuilt.*duration=`, text)
	})
}

func TestSimLogOfBlockedRebuildIsShort(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		c.Crash(2)
		c.LoseDisk(2)
		time.Sleep(30 * time.Second)
		c.Cut(1, 2)
		c.Cut(2, 1)
		c.Restart(2)
		warnings := strings.Count(log.after(c, 5*time.Minute), "lost data is not back yet")
		require.Positive(c.T, warnings)
		require.LessOrEqual(c.T, warnings, 4)
		c.Heal()
		require.Contains(c.T, log.after(c, time.Minute), "n2 has rebuilt")
	})
}

func TestSimLogOfSlowDeployWithArchiveHasNoWarning(t *testing.T) {
	bucket := new(kvtest.Bucket)
	runLogged(t, func(o *kvstore.Options) {
		o.Archive = &kvstore.Archive{Bucket: bucket, Unencrypted: true}
	}, func(c *kvtest.Cluster, log *clusterLog) {
		for i := range 3 {
			require.NoError(c.T, c.Node(i).DB().Shutdown(c.T.Context()))
			c.Stop(i)
			sim.PutTestValue(c, (i+1)%3, "secret-key", 2)
			time.Sleep(time.Minute)
			c.Restart(i)
			c.Ready()
		}
		require.NotRegexp(c.T, "WARN|ERROR", log.after(c, 3*time.Minute))
	})
}

func TestSimLogOfDeployHasNoWarning(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		for i := range 6 {
			if i >= 3 {
				require.NoError(c.T, c.Node(i%3).DB().Shutdown(c.T.Context()))
			}
			c.Stop(i % 3)
			sim.PutTestValue(c, (i+1)%3, "secret-key", 2)
			time.Sleep(30 * time.Second)
			c.Restart(i % 3)
			c.Ready()
			time.Sleep(3 * time.Second)
		}
		c.Restart(3)
		c.Ready()
		sim.AwaitStableMembership(c)
		require.NoError(c.T, c.Node(3).DB().Leave(c.T.Context()))
		time.Sleep(70 * time.Second)
		c.Stop(3)
		c.Retire(3)
		for i := range 3 {
			c.Stop(i)
			time.Sleep(10 * time.Second)
		}
		text := log.after(c, 0)
		require.NotRegexp(c.T, "WARN|ERROR", text)
		require.Regexp(c.T, `(?s)n0 is shutting down.*n3 joins.*rebalancing of.*n3 is leaving.*n3 has left`, text)
	})
}

func TestSimLogOfHandoverHasNoWarning(t *testing.T) {
	bucket := new(kvtest.Bucket)
	runLogged(t, func(o *kvstore.Options) {
		o.Owners = 3
		o.Expect = 3
		o.Seeds = []string{"n0:1", "n1:1", "n2:1"}
		o.Archive = &kvstore.Archive{Bucket: bucket, Unencrypted: true}
	}, func(c *kvtest.Cluster, log *clusterLog) {
		for _, step := range []struct{ start, stop int }{{3, 0}, {0, 1}, {1, 1}} {
			c.Restart(step.start)
			c.Ready()
			require.NoError(c.T, c.Node(step.stop).DB().Shutdown(c.T.Context()))
			c.Retire(step.stop)
			require.NotRegexp(c.T, "WARN|ERROR", log.after(c, 40*time.Second))
		}
	})
}

func TestSimLogOfMemberThatStaysStopped(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		c.Stop(2)
		require.Regexp(c.T, `WARN.*n2 is unreachable`, log.after(c, 100*time.Second))
	})
}

func TestSimLogOfFlappingMember(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		for range 10 {
			c.Partition([]int{2})
			time.Sleep(25 * time.Second)
			c.Heal()
			time.Sleep(15 * time.Second)
		}
		text := log.after(c, time.Minute)
		require.LessOrEqual(c.T, strings.Count(text, "at=1"), 8)
		require.Regexp(c.T, `n2 is reachable again.*occurrences=`, text)
	})
}

func TestSimLogOfSlowDisk(t *testing.T) {
	runLogged(t, nil, func(c *kvtest.Cluster, log *clusterLog) {
		write := func() {
			for range 30 {
				sim.PutTestValue(c, 0, "secret-key", 2)
				time.Sleep(time.Second)
			}
		}
		c.SlowDisk(2, 300*time.Millisecond)
		write()
		require.Regexp(c.T, `WARN.*n2 has a slow disk" at=0`, log.after(c, 0))
		require.Contains(c.T, statusOf(c).String(), "warning: the disk of n2 is slow")
		c.SlowDisk(2, 0)
		write()
		require.Regexp(c.T, `slow-disk member=n2 duration=`, log.after(c, 0))
	})
}

type failingBucket struct {
	kvstore.Bucket
	fails, hangs atomic.Bool
}

func (b *failingBucket) Put(ctx context.Context, name string, data []byte) error {
	for b.hangs.Load() {
		if err := ctx.Err(); err != nil {
			return err
		}
		time.Sleep(time.Second)
	}
	if b.fails.Load() {
		return errors.New("access denied")
	}
	return b.Bucket.Put(ctx, name, data)
}

func TestSimLogOfFailingArchive(t *testing.T) {
	bucket := &failingBucket{Bucket: new(kvtest.Bucket)}
	runLogged(t, func(o *kvstore.Options) {
		o.Archive = &kvstore.Archive{Bucket: bucket, Unencrypted: true}
	}, func(c *kvtest.Cluster, log *clusterLog) {
		bucket.fails.Store(true)
		sim.PutTestValue(c, 0, "secret-key", 2)
		require.Regexp(c.T, `WARN.*at=1 condition=archive .*access denied`, log.after(c, time.Minute))
		time.Sleep(30 * time.Second)
		require.Equal(c.T, "n0, n1, n2 cannot upload to the bucket", statusOf(c).Archive.Stall)
		bucket.fails.Store(false)
		require.Contains(c.T, log.after(c, 2*time.Minute), "at=1 condition=archive duration=")
	})
}

func TestSimLogOfStalledArchive(t *testing.T) {
	bucket := &failingBucket{Bucket: new(kvtest.Bucket)}
	runLogged(t, func(o *kvstore.Options) {
		o.Archive = &kvstore.Archive{Bucket: bucket, Unencrypted: true}
	}, func(c *kvtest.Cluster, log *clusterLog) {
		bucket.hangs.Store(true)
		sim.PutTestValue(c, 0, "secret-key", 2)
		text := log.after(c, 3*time.Minute)
		bucket.hangs.Store(false)
		require.Regexp(c.T, `WARN.*condition=archive-behind advice=.*bucket`, text)
		require.Contains(c.T, log.after(c, 2*time.Minute), "condition=archive-behind duration=")
	})
}

func TestSimLogOfPolledConditionComesFromOneNode(t *testing.T) {
	runLogged(t, func(o *kvstore.Options) {
		if o.NodeID == "n2" {
			o.MaxRequest = 7 * time.Second
		}
	}, func(c *kvtest.Cluster, log *clusterLog) {
		require.Regexp(c.T, `^.*WARN.*differ in .*MaxRequest" at=0.*n2.*\n$`, log.after(c, 7*time.Minute))
	})
}

// In a large cluster, the shutdown notice must also reach members that share no data with the node.
func TestSimLogOfRestartInLargeCluster(t *testing.T) {
	log := new(clusterLog)
	sim.Run(t, 1, &kvtest.Options{Nodes: 20, Configure: func(_ int, o *kvstore.Options) {
		o.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	}}, func(c *kvtest.Cluster) {
		c.Ready()
		for i := range 2 {
			time.Sleep(time.Second)
			c.Stop(i + 5)
			time.Sleep(30 * time.Second)
			c.Restart(i + 5)
			c.Ready()
		}
		require.Empty(c.T, log.after(c, 10*time.Second))
	})
}
