//go:build system || invariants

package overload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/autoscale"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

const peakTime = 15 * time.Second

// A peak is an overload by one kind of write.
type peak struct {
	kind     writeKind
	nodes    int
	byClient bool
	// factor is the offered rate divided by the capacity.
	factor int
}

func (p peak) String() string {
	way := "embedded"
	if p.byClient {
		way = "client"
	}
	return fmt.Sprintf("%s-%s-%dnodes-%dx", p.kind.name, way, p.nodes, p.factor)
}

// run runs a scenario after ten seconds of moderate load.
func (p peak) run(t *testing.T, scenario func(c *kvtest.Cluster, s *service)) {
	setup{nodes: p.nodes, configure: p.kind.configure}.run(t, 1, func(c *kvtest.Cluster) {
		s := newService(c, p.kind, p.byClient)
		require.NoError(c.T, s.offer(10*p.nodes, 10*time.Second).firstFailure())
		scenario(c, s)
	})
}

// measureCapacity returns the calls per second that a twin cluster serves to patient callers.
func (p peak) measureCapacity(t *testing.T) (perSecond int) {
	p.run(t, func(c *kvtest.Cluster, s *service) {
		s.timeout = time.Minute
		calls := s.saturate(8*p.nodes, peakTime)
		require.NoError(c.T, calls.firstFailure())
		require.Zero(c.T, refusedWrites(c), "callers that wait for their writes are no overload")
		perSecond = calls.served() / int(peakTime.Seconds())
	})
	return perSecond
}

func peaks() (all []peak) {
	if !effort.IsTortureRun() {
		return []peak{{plainPut, 3, false, 4}, {strongPut, 3, true, 2}}
	}
	for _, kind := range writeKinds {
		all = append(all, peak{kind, 3, false, 6}, peak{kind, 3, true, 2}, peak{kind, 9, false, 2}, peak{kind, 9, true, 4})
	}
	return all
}

func TestPeakIsServedAtCapacity(t *testing.T) {
	for _, p := range peaks() {
		t.Run(p.String(), func(t *testing.T) {
			capacity := p.measureCapacity(t)
			p.run(t, func(c *kvtest.Cluster, s *service) {
				percent := 100 * s.offer(p.factor*capacity, peakTime).served() / (capacity * int(peakTime.Seconds()))
				var after *tally
				probes := beside(time.Second, func(int) error { return checkHalfReady(c) }, func() {
					after = s.offer(capacity/2, effort.ChooseByLevel(20*time.Second, 20*time.Second, time.Minute))
				})
				c.T.Logf("capacity %d/s; %d %% of it served; %d %% of the calls after the peak", capacity, percent, after.percentServed())
				assert.GreaterOrEqual(c.T, percent, 80)
				assert.GreaterOrEqual(c.T, after.percentServed(), 95)
				assert.NoError(c.T, probes.firstFailure())
			})
		})
	}
}

// These buffers hold eight seconds of writes. After the stall no answer comes in time, and writes wait for the clock.
func TestPeakIsServedBesideLargeBuffers(t *testing.T) {
	setup{memory: 256 << 20, writesBack: true}.run(t, 1, func(c *kvtest.Cluster) {
		s := newService(c, plainPut, false)
		require.NoError(c.T, s.offer(30, 3*time.Second).firstFailure())
		slowAllDisks(c, 1500*time.Millisecond)
		time.AfterFunc(time.Second, func() { slowAllDisks(c, 0) })
		const perSecondToExpect = 120
		require.Greater(c.T, s.offer(400, peakTime).served(), perSecondToExpect*int(peakTime.Seconds()))
	})
}

// checkHalfReady returns an error if most nodes are unhealthy because they have missed writes.
func checkHalfReady(c *kvtest.Cluster) error {
	failures := make([]error, len(c.Nodes()))
	together(len(failures), func(i int) { failures[i] = node(c, i).Health(ctx) })
	failures = slices.DeleteFunc(failures, func(err error) bool { return !isAboutMissedWrites(err) })
	if 2*len(failures) > len(c.Nodes()) {
		return errors.Join(failures...)
	}
	return nil
}

// duringOverload runs scenario while plain puts overload slow volumes.
func duringOverload(t *testing.T, s setup, key func(c *kvtest.Cluster, i int) string, scenario func(c *kvtest.Cluster)) {
	s.speed = equalVolumes(1e6)
	s.run(t, 1, func(c *kvtest.Cluster) {
		put := func(i int) error {
			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := node(c, i).Put(limited, key(c, i), value(i, valueBytes))
			return err
		}
		beside(4*time.Millisecond, put, func() {
			time.Sleep(5 * time.Second)
			before := refusedWrites(c)
			scenario(c)
			require.Greater(c.T, refusedWrites(c), before, "the overload lasts")
		})
	})
}

func anyKey(_ *kvtest.Cluster, i int) string { return fmt.Sprint("doc/", i) }

func TestRefusedWriteIsImmediateAndNotApplied(t *testing.T) {
	duringOverload(t, setup{}, anyKey, func(c *kvtest.Cluster) {
		for _, kind := range writeKinds {
			if kind.isBulk {
				continue
			}
			var refused []string
			for i := 0; len(refused) < 3; i++ {
				require.Less(c.T, i, 100, "no %s is refused", kind.name)
				key := fmt.Sprint(kind.name, i)
				limited, cancel := context.WithTimeout(ctx, time.Second)
				began := time.Now()
				err := kind.write(limited, node(c, 0), key, value(i, valueBytes))
				cancel()
				if err != nil && time.Since(began) == 0 {
					require.ErrorIs(c.T, err, kvstore.ErrOverloaded)
					require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
					refused = append(refused, key)
				}
				time.Sleep(10 * time.Millisecond)
			}
			_, err := node(c, 0).Get(ctx, refused[0], kvstore.All)
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
		}
		require.Contains(c.T, overloadAdvice(c), "disk throughput is short at")
	})
}

// overloadAdvice returns the advice of the problem "overloaded", which must be listed.
func overloadAdvice(c *kvtest.Cluster) string {
	status, err := node(c, 1).Status(ctx)
	require.NoError(c.T, err)
	i := slices.IndexFunc(status.Problems, func(p kvstore.Problem) bool { return p.Condition == "overloaded" })
	require.GreaterOrEqual(c.T, i, 0, "%v", status)
	return status.Problems[i].Advice
}

func TestLockWritesAreNeverRefused(t *testing.T) {
	duringOverload(t, setup{}, anyKey, func(c *kvtest.Cluster) {
		watched := &lockWatcher{KV: c.Client(nil)}
		held, err := lock.Acquire(ctx, watched, "leader", 30*time.Second)
		require.NoError(c.T, err)
		time.Sleep(10 * time.Second)
		// The volumes stall for seconds, so the release may time out.
		require.NotErrorIs(c.T, held.Release(ctx), kvstore.ErrOverloaded)

		// Other writes of such impatient callers are refused.
		version := kvstore.NewVersion(1)
		for range 10 {
			limited, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
			_, err := node(c, 0).Put(limited, "leader", watched.lastValue, kvstore.IfUnchanged(version), kvstore.TTL(time.Second))
			require.NotContains(c.T, fmt.Sprint(err), "was not sent")
			cancel()
			limited, cancel = context.WithTimeout(ctx, 50*time.Millisecond)
			require.NotContains(c.T, fmt.Sprint(node(c, 0).Delete(limited, "leader", kvstore.IfUnchanged(version))), "was not sent")
			cancel()
			time.Sleep(100 * time.Millisecond)
		}
	})
}

// A lockWatcher remembers the last value that a lock has written.
type lockWatcher struct {
	kvstore.KV
	mu        sync.Mutex
	lastValue []byte
}

func (w *lockWatcher) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) (kvstore.Version, error) {
	w.mu.Lock()
	w.lastValue = value
	w.mu.Unlock()
	return w.KV.Put(ctx, key, value, opts...)
}

func TestOverloadedOwnersLimitNoOtherKeys(t *testing.T) {
	const hot = kvstore.Group("hot")
	hotKey := func(_ *kvtest.Cluster, i int) string { return hot.Key(fmt.Sprint(i)) }
	duringOverload(t, setup{nodes: 6}, hotKey, func(c *kvtest.Cluster) {
		ring := node(c, 0).Ring()
		ownersOf := func(key string) []int32 { return ring.Owners(partitionOf(ring, key)) }
		isSpared := func(owner int32) bool { return !slices.Contains(ownersOf(hot.Key("")), owner) }
		// A coordinator also needs its own disk, for its clock.
		coordinators := slices.DeleteFunc([]int32{0, 1, 2, 3, 4, 5}, func(i int32) bool { return !isSpared(i) })
		for i, made := 0, 0; made < 100; i++ {
			key := fmt.Sprint("other/", i)
			if len(slices.DeleteFunc(slices.Clone(ownersOf(key)), isSpared)) > 1 {
				continue
			}
			limited, cancel := context.WithTimeout(ctx, time.Second)
			_, err := node(c, int(coordinators[i%len(coordinators)])).Put(limited, key, value(i, 1000))
			cancel()
			require.NoError(c.T, err)
			made++
			time.Sleep(20 * time.Millisecond)
		}
	})
}

// A fixedFleet is an autoscale.Provisioner that starts and stops nothing.
type fixedFleet struct{}

func (fixedFleet) Start(context.Context, autoscale.Order) error { return nil }
func (fixedFleet) Stop(context.Context, autoscale.Order) error  { return nil }

func TestOverloadedClusterIsNotShrunk(t *testing.T) {
	duringOverload(t, setup{nodes: 4}, anyKey, func(c *kvtest.Cluster) {
		var log lockedLog
		policy := autoscale.Policy{Max: 4, Calls: autoscale.Band{Low: 1e6, High: 1e7}, Interval: time.Second,
			ShrinkAfter: 2 * time.Second, CoolDown: time.Second, Logger: log.logger()}
		limited, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		require.NoError(c.T, autoscale.Run(limited, node(c, 0), policy, fixedFleet{}))
		require.Contains(c.T, log.String(), "the cluster is overloaded")
		require.NotContains(c.T, log.String(), "next step")
	})
}

func isAboutMissedWrites(err error) bool {
	return err != nil && (strings.Contains(err.Error(), "missed writes") || strings.Contains(err.Error(), "lacks data"))
}
