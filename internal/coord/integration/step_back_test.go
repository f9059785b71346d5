//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// This file tests that expired values stay expired when the clocks are set back.

var tenSeconds = kvstore.TTL(10 * time.Second)

// missAfterExpiry lets the keys expire, and reads them once no confirmation is needed any more.
func missAfterExpiry(t *testing.T, kv kvstore.KV, keys ...string) {
	time.Sleep(30 * time.Second)
	for _, key := range keys {
		absent(t, kv, key)
	}
}

// requireLivesTenSeconds checks a key that has just been written.
func requireLivesTenSeconds(t *testing.T, kv kvstore.KV, key string) {
	t.Helper()
	time.Sleep(9 * time.Second)
	require.NoError(t, errorOf(kv.Get(ctx, key)))
	time.Sleep(2 * time.Second)
	absent(t, kv, key)
}

// callsAfterExpiry holds calls that fail the test unless they find the key absent.
var callsAfterExpiry = map[string]func(t *testing.T, kv *kvstore.DB, key string){
	"Get":        func(t *testing.T, kv *kvstore.DB, key string) { absent(t, kv, key) },
	"Get at One": func(t *testing.T, kv *kvstore.DB, key string) { absent(t, kv, key, kvstore.One) },
	"strong Get": func(t *testing.T, kv *kvstore.DB, key string) { absent(t, kv, key, kvstore.Strong) },
	"GetMany": func(t *testing.T, kv *kvstore.DB, key string) {
		items, err := kv.GetMany(ctx, []string{key, "other"})
		require.NoError(t, err)
		require.False(t, items[0].Found())
	},
	"Scan": func(t *testing.T, kv *kvstore.DB, key string) {
		for it, err := range kv.Scan(ctx) {
			require.NoError(t, err)
			require.NotEqual(t, key, it.Key)
		}
	},
	"Watch": func(t *testing.T, kv *kvstore.DB, key string) {
		for e := range kv.Watch(ctx, kvstore.Key(key)) {
			require.Equal(t, kvstore.CaughtUp, e.Kind)
			break
		}
	},
	"Touch": func(t *testing.T, kv *kvstore.DB, key string) {
		require.ErrorIs(t, kv.Touch(ctx, key, time.Hour), kvstore.ErrNotFound)
	},
	"IfAbsent": func(t *testing.T, kv *kvstore.DB, key string) {
		put(t, kv, key, "new", kvstore.IfAbsent, tenSeconds)
		requireLivesTenSeconds(t, kv, key)
	},
	"causal put": func(t *testing.T, kv *kvstore.DB, key string) {
		put(t, kv, key, "new", replacesNothing, tenSeconds)
		require.Empty(t, get(t, kv, key, "new").Siblings())
		requireLivesTenSeconds(t, kv, key)
	},
	"Update":         updateAfterExpiry(kvstore.Quorum),
	"Update at One":  updateAfterExpiry(kvstore.One),
	"counter":        addAfterExpiry(kvstore.Quorum),
	"counter at One": addAfterExpiry(kvstore.One),
	"set": func(t *testing.T, kv *kvstore.DB, key string) {
		require.NoError(t, kv.Set(key).Add(ctx, "new"))
		require.Equal(t, []string{"new"}, elements(t, kv.Set(key)))
	},
	"map": func(t *testing.T, kv *kvstore.DB, key string) {
		require.NoError(t, kv.Map(key).Counter("field").Add(ctx, 1))
		require.EqualValues(t, 1, sim.ReadCounter(t, kv.Map(key).Counter("field")))
	},
	"lock": func(t *testing.T, kv *kvstore.DB, key string) {
		held, err := lock.Try(ctx, kv, key, 10*time.Second)
		require.NoError(t, err)
		require.NoError(t, held.Release(ctx))
	},
}

func updateAfterExpiry(level kvstore.Consistency) func(*testing.T, *kvstore.DB, string) {
	return func(t *testing.T, kv *kvstore.DB, key string) {
		_, err := kv.Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
			return fmt.Append(nil, it.Found()), nil
		}, level, tenSeconds)
		require.NoError(t, err)
		get(t, kv, key, "false", kvstore.All)
		requireLivesTenSeconds(t, kv, key)
	}
}

func addAfterExpiry(level kvstore.Consistency) func(*testing.T, *kvstore.DB, string) {
	return func(t *testing.T, kv *kvstore.DB, key string) {
		require.NoError(t, kv.Counter(key).Add(ctx, 1, level, tenSeconds))
		require.EqualValues(t, 1, sim.ReadCounter(t, kv.Counter(key), kvstore.All))
		requireLivesTenSeconds(t, kv, key)
	}
}

func TestSimNoCallFindsAnExpiredValueAfterAStepBack(t *testing.T) {
	writes := []func(kv *kvstore.DB, key string) error{
		func(kv *kvstore.DB, key string) error { return errorOf(kv.Put(ctx, key, []byte("old"), tenSeconds)) },
		func(kv *kvstore.DB, key string) error {
			return errorOf(kv.Put(ctx, key, []byte("old"), tenSeconds, kvstore.IfAbsent))
		},
		func(kv *kvstore.DB, key string) error { return kv.Counter(key).Add(ctx, 5, tenSeconds) },
		func(kv *kvstore.DB, key string) error {
			return kv.Map(key).Counter("field").Add(ctx, 5, tenSeconds, kvstore.One)
		},
	}
	for name, call := range callsAfterExpiry {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprint(name, " on ", nodes), func(t *testing.T) {
				sim.RunWhenReady(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
					var keys []string
					for i, write := range writes {
						keys = append(keys, fmt.Sprint("key", i))
						require.NoError(t, write(db(c, 0), keys[i]))
					}
					missAfterExpiry(t, db(c, 0), keys...)
					time.Sleep(2 * time.Second)
					stepAllClocks(c, -time.Hour)
					time.Sleep(3 * time.Second)
					for _, key := range keys {
						call(t, db(c, 1), key)
					}
				})
			})
		}
	}
}

func TestSimExpiryOutlastsRestartsAndAStepBack(t *testing.T) {
	for _, test := range []struct {
		name  string
		nodes int
		stop  func(*kvtest.Cluster, int)
		after time.Duration
	}{
		{"lone node stops at once", 1, (*kvtest.Cluster).Stop, 0},
		{"lone node crashes", 1, (*kvtest.Cluster).Crash, 2 * time.Second},
		{"all stop at once", 3, (*kvtest.Cluster).Stop, 0},
		{"all crash", 3, (*kvtest.Cluster).Crash, 2 * time.Second},
	} {
		t.Run(test.name, func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: test.nodes}, func(t *testing.T, c *kvtest.Cluster) {
				put(t, db(c, 0), "old", "value", tenSeconds)
				put(t, db(c, 0), "live", "value", anHour)
				missAfterExpiry(t, db(c, 0), "old")
				time.Sleep(test.after)
				for i := range test.nodes {
					test.stop(c, i)
				}
				stepAllClocks(c, -time.Hour)
				for i := range test.nodes {
					c.Restart(i)
				}
				c.Ready()
				time.Sleep(3 * time.Second)
				absent(t, db(c, 1), "old")
				get(t, db(c, 1), "live", "value")
				put(t, db(c, 1), "new", "value", tenSeconds)
				requireLivesTenSeconds(t, db(c, 2), "new")
			})
		})
	}
}

// Only the node that has read the key knows of its expiry, and its answers are the slowest.
func TestSimExpiryOutlastsAnImmediateStepBack(t *testing.T) {
	for reader := range 3 {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
			put(t, db(c, 0), "key", "value", tenSeconds)
			missAfterExpiry(t, db(c, reader), "key")
			c.Freeze(reader, 50*time.Millisecond)
			stepAllClocks(c, -time.Hour)
			absent(t, db(c, reader+1), "key")
		})
	}
}

func TestSimExpiryOutlastsTheCrashOfItsReader(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "value", tenSeconds)
		time.Sleep(10*time.Second + 100*time.Millisecond)
		absent(t, db(c, 0), "key")
		c.Crash(0)
		stepAllClocks(c, -time.Hour)
		time.Sleep(10 * time.Second)
		absent(t, db(c, 1), "key")
	})
}

func TestSimExpiriesOutlastTwoStepsBack(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		sim.RunWhenReady(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
			for i, key := range []string{"first", "second"} {
				put(t, db(c, 0), key, "value", tenSeconds)
				put(t, db(c, 0), "live", "value", kvstore.TTL(10*time.Minute))
				missAfterExpiry(t, db(c, 0), key)
				time.Sleep(2 * time.Second)
				stepAllClocks(c, time.Duration(-1-i)*time.Hour)
				time.Sleep(3 * time.Second)
			}
			absent(t, db(c, 1), "first")
			absent(t, db(c, 1), "second")
			get(t, db(c, 1), "live", "value")
		})
	}
}

func TestSimSiblingStaysExpiredAfterAStepBack(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		beginWithSiblings(t, c)
		time.Sleep(30 * time.Second)
		get(t, db(c, 0), "key", "hidden")
		stepAllClocks(c, -time.Hour)
		time.Sleep(3 * time.Second)
		get(t, db(c, 1), "key", "hidden")
		require.NoError(t, db(c, 2).Touch(ctx, "key", 10*time.Second))
		get(t, db(c, 1), "key", "hidden")
		requireLivesTenSeconds(t, db(c, 0), "key")
	})
}

func TestSimClockThatRunsAheadEndsNoValue(t *testing.T) {
	for _, isCutOff := range []bool{false, true} {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
			put(t, db(c, 1), "key", "value", kvstore.TTL(30*time.Minute), kvstore.All)
			c.Stop(0)
			if isCutOff {
				c.Partition([]int{0}, []int{1, 2})
			}
			c.Skew(0, time.Hour)
			c.Restart(0)
			for range 60 {
				_, _ = db(c, 0).Get(ctx, "key", kvstore.One) // A node that is cut off may miss the value.
				time.Sleep(500 * time.Millisecond)
			}
			c.Heal()
			time.Sleep(10 * time.Second)
			get(t, db(c, 1), "key", "value")
			c.Skew(0, 0)
			time.Sleep(10 * time.Second)
			get(t, db(c, 0), "key", "value")
		})
	}
}

// Node 0 still goes by the old time, by which the values that node 1 writes have expired at once.
func TestSimLastClockToStepBackEndsNoNewValue(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(10 * time.Second)
		c.Skew(1, -time.Hour)
		c.Skew(2, -time.Hour)
		put(t, db(c, 1), "key", "value", kvstore.TTL(time.Minute), kvstore.All)
		absent(t, db(c, 0), "key", kvstore.One)
		c.Skew(0, -time.Hour)
		time.Sleep(30 * time.Second)
		for i := range 3 {
			get(t, db(c, i), "key", "value")
		}
	})
}
