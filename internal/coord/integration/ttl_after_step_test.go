//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

var anHour = kvstore.TTL(time.Hour)

// A ttlWriter is a node or a client.
type ttlWriter interface {
	kvstore.KV
	Touch(ctx context.Context, key string, ttl time.Duration) error
	Counter(key string) kvstore.Counter
}

func putForAnHour(opts ...kvstore.PutOption) func(ttlWriter, string) error {
	return func(kv ttlWriter, key string) error {
		_, err := kv.Put(ctx, key, []byte("value"), append(opts, anHour)...)
		return err
	}
}

func applyForAnHour(level kvstore.Consistency) func(ttlWriter, string) error {
	return func(kv ttlWriter, key string) error {
		var b kvstore.Batch
		b.Put(key+" without a TTL", nil)
		b.Put(key, nil, anHour)
		return kv.Apply(ctx, &b, level)
	}
}

func updateForAnHour(level kvstore.Consistency) func(ttlWriter, string) error {
	return func(kv ttlWriter, key string) error {
		_, err := kv.Update(ctx, key, increment, anHour, level)
		return err
	}
}

// writesForAnHour holds every kind of write that starts a TTL. The key of the touch must exist.
var writesForAnHour = []struct {
	name  string
	write func(kv ttlWriter, key string) error
}{
	{"put", putForAnHour()},
	{"put at One", putForAnHour(kvstore.One)},
	{"put at LocalQuorum", putForAnHour(kvstore.LocalQuorum)},
	{"strong put", putForAnHour(kvstore.Strong)},
	{"conditional put", putForAnHour(kvstore.IfAbsent)},
	{"causal put", putForAnHour(replacesNothing)},
	{"causal put at One", putForAnHour(replacesNothing, kvstore.One)},
	{"batch", applyForAnHour(kvstore.Quorum)},
	{"batch at One", applyForAnHour(kvstore.One)},
	{"update", updateForAnHour(kvstore.Quorum)},
	{"update at One", updateForAnHour(kvstore.One)},
	{"touch", func(kv ttlWriter, key string) error { return kv.Touch(ctx, key, time.Hour) }},
	{"counter", func(kv ttlWriter, key string) error { return kv.Counter(key).Add(ctx, 1, anHour) }},
	{"counter at One", func(kv ttlWriter, key string) error {
		return kv.Counter(key).Add(ctx, 1, anHour, kvstore.One)
	}},
}

// clockSteps holds the ways in which most clocks reach a new offset. The writes follow at node 0.
var clockSteps = []struct {
	name     string
	distance func(from, to int) time.Duration
	step     func(c *kvtest.Cluster, offset time.Duration)
}{
	{"together", nil, stepAllClocks},
	{"over slow links", func(int, int) time.Duration { return 280 * time.Millisecond }, stepAllClocks},
	{"the writer first", nil, func(c *kvtest.Cluster, offset time.Duration) {
		c.Skew(0, offset)
		time.Sleep(4321 * time.Millisecond)
		stepAllClocks(c, offset)
	}},
	{"all but the nearest member", distanceToNode2, func(c *kvtest.Cluster, offset time.Duration) {
		c.Skew(0, offset)
		c.Skew(2, offset)
	}},
}

func distanceToNode2(from, to int) time.Duration {
	if from == 2 || to == 2 {
		return 30 * time.Millisecond
	}
	return 0
}

// requireAnHourLeft checks the expiry of a key that was written at the given time of the stepped clocks.
func requireAnHourLeft(t *testing.T, c *kvtest.Cluster, key string, written time.Time) {
	t.Helper()
	time.Sleep(10 * time.Second)
	it, err := db(c, 0).Get(ctx, key, kvstore.All)
	require.NoError(t, err, key)
	assert.WithinDuration(t, written.Add(time.Hour), it.Expires, 3*time.Second, key)
}

func TestSimEveryTTLCountsFromTheSteppedClocks(t *testing.T) {
	for _, clocks := range clockSteps {
		for _, step := range []time.Duration{55 * time.Minute, -55 * time.Minute} {
			t.Run(fmt.Sprint(clocks.name, " by ", step), func(t *testing.T) {
				sim.RunWhenReady(t, &kvtest.Options{Distance: clocks.distance}, func(t *testing.T, c *kvtest.Cluster) {
					time.Sleep(10 * time.Second)
					put(t, db(c, 0), "touch", "value")
					var offset time.Duration
					for _, w := range writesForAnHour {
						offset += step
						clocks.step(c, offset)
						require.NoError(t, w.write(db(c, 0), w.name), w.name)
						requireAnHourLeft(t, c, w.name, time.Now().Add(offset))
					}
				})
			})
		}
	}
}

func TestSimClientsTTLCountsFromTheSteppedClocks(t *testing.T) {
	for _, nodes := range []int{1, 5} {
		sim.RunWhenReady(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
			time.Sleep(10 * time.Second)
			kv := c.Client(&client.Options{SeedsOnly: true}, 0)
			put(t, kv, "touch", "value")
			for i, w := range writesForAnHour {
				offset := time.Duration(1-i%2) * 55 * time.Minute
				stepAllClocks(c, offset)
				require.NoError(t, w.write(kv, w.name), w.name)
				requireAnHourLeft(t, c, w.name, time.Now().Add(offset))
			}
		})
	}
}

func TestSimTTLCountsFromAStepDuringAnUpdate(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(10 * time.Second)
		for i, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.One} {
			offset := time.Duration(i+1) * 55 * time.Minute
			_, err := db(c, 0).Update(ctx, level.String(), func(kvstore.Item) ([]byte, error) {
				stepAllClocks(c, offset)
				return []byte("value"), nil
			}, anHour, level)
			require.NoError(t, err)
			requireAnHourLeft(t, c, level.String(), time.Now().Add(offset))
		}
	})
}

func TestSimEarlierExpiryDoesNotProlongATTLAfterAStepBack(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(10 * time.Second)
		put(t, db(c, 0), "brief", "value", kvstore.TTL(time.Second), kvstore.All)
		time.Sleep(1100 * time.Millisecond)
		absent(t, db(c, 0), "brief")
		stepAllClocks(c, -time.Hour)
		put(t, db(c, 0), "key", "value", anHour)
		requireAnHourLeft(t, c, "key", time.Now().Add(-time.Hour))
	})
}

func TestSimLockTakenAfterAStepHasOneHolder(t *testing.T) {
	for _, clocks := range clockSteps {
		t.Run(clocks.name, func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Distance: clocks.distance}, func(t *testing.T, c *kvtest.Cluster) {
				time.Sleep(10 * time.Second)
				clocks.step(c, 55*time.Second)
				held, err := lock.Try(ctx, db(c, 0), "job", time.Minute)
				require.NoError(t, err)
				time.Sleep(10 * time.Second)
				second, err := lock.Try(ctx, db(c, 2), "job", time.Minute)
				if !assert.ErrorIs(t, err, lock.ErrHeld) && err == nil {
					assert.NoError(t, second.Release(ctx))
				}
				require.NoError(t, held.Release(ctx))
			})
		})
	}
}

func TestSimOneWrongClockServesEveryTTL(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(10 * time.Second)
		put(t, db(c, 0), "touch", "value")
		for i, w := range writesForAnHour {
			c.Skew(0, time.Duration(1-i%2*2)*55*time.Minute)
			for range 2 {
				began := c.Now()
				require.NoError(t, w.write(db(c, 0), w.name), w.name)
				require.Less(t, c.Now()-began, 200*time.Millisecond, w.name)
				requireAnHourLeft(t, c, w.name, time.Now())
				require.NoError(t, db(c, 1).Delete(ctx, "conditional put"))
			}
			c.Skew(0, 0)
			time.Sleep(10 * time.Second)
		}
	})
}

func TestSimIsolatedNodeAwaitsTheClocksOnceAtALowLevel(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(10 * time.Second)
		c.Partition([]int{0})
		c.Skew(0, time.Hour)
		began := c.Now()
		for range 20 {
			put(t, db(c, 0), "key", "value", anHour, kvstore.One)
		}
		require.Less(t, c.Now()-began, time.Second)

		brief, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		_, err := db(c, 0).Put(brief, "key", nil, anHour)
		require.ErrorContains(t, err, "clock has stepped")
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
	})
}
