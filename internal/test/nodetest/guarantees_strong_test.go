//go:build system || invariants

package nodetest

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// This file tests what docs/guarantees.md says about strong calls.

// strongWrites are the ways to change a key by a strong call. The key has the value "old" if needsValue is set.
var strongWrites = []struct {
	name       string
	needsValue bool
	write      func(ctx context.Context, db *kvstore.DB, key string) error
}{
	{"IfAbsent", false, func(ctx context.Context, db *kvstore.DB, key string) error {
		_, err := db.Put(ctx, key, []byte("new"), kvstore.IfAbsent)
		return err
	}},
	{"Put", true, func(ctx context.Context, db *kvstore.DB, key string) error {
		_, err := db.Put(ctx, key, []byte("new"), kvstore.Strong)
		return err
	}},
	{"Delete", true, func(ctx context.Context, db *kvstore.DB, key string) error {
		return db.Delete(ctx, key, kvstore.Strong)
	}},
	{"Update", true, func(ctx context.Context, db *kvstore.DB, key string) error {
		_, err := db.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return []byte("new"), nil })
		return err
	}},
	{"Touch", true, func(ctx context.Context, db *kvstore.DB, key string) error {
		return db.Touch(ctx, key, time.Hour)
	}},
	{"counter", false, func(ctx context.Context, db *kvstore.DB, key string) error {
		return db.Counter(key).Add(ctx, 1)
	}},
}

// The messages of node 0 are delayed from some step of a strong write on, so that the write fails. A Strong read a
// second later decides its fate. The messages arrive after that read, and must not change the key any more.
func TestSimStrongReadSettlesAFailedWrite(t *testing.T) {
	const (
		latency = 10 * time.Millisecond
		delay   = 3 * time.Second
	)
	var delayed atomic.Bool
	o := &kvtest.Options{Configure: fewPartitions, Link: func(from, _ int) kvtest.Link {
		if from == 0 && delayed.Load() {
			return kvtest.Link{Delay: delay}
		}
		return kvtest.Link{Delay: latency}
	}}
	for _, w := range strongWrites {
		t.Run(w.name, func(t *testing.T) {
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
				writer := c.Node(0).DB()
				unknown := 0
				for _, step := range []string{"prepare", "accept"} {
					for reader := 1; reader <= 2; reader++ {
						key := fmt.Sprintf("late %s, read at node %d", step, reader)
						if w.needsValue {
							putText(c, 0, key, "old", kvstore.All)
						}
						// The first ballot after a pause waits for a sync, which would shift the steps.
						putText(c, 0, "other", "", kvstore.Strong)
						time.Sleep(100 * time.Millisecond)

						if step == "prepare" {
							delayed.Store(true)
						} else {
							time.AfterFunc(latency, func() { delayed.Store(true) })
						}
						short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
						err := w.write(short, writer, key)
						cancel()
						if kvstore.OutcomeOf(err) == kvstore.Unknown {
							unknown++
						}
						time.Sleep(time.Second)
						first := readItem(c, reader, key, kvstore.Strong)

						time.Sleep(delay - time.Second)
						delayed.Store(false)
						time.Sleep(2 * delay)
						c.Settle()
						for _, level := range []kvstore.Consistency{kvstore.Strong, kvstore.All} {
							for node := range 3 {
								last := readItem(c, node, key, level)
								require.Equal(t, string(first.Value), string(last.Value), "%s: %v", key, err)
								require.Equal(t, first.Expires, last.Expires, "%s: %v", key, err)
							}
						}
					}
				}
				require.Positive(t, unknown, "no write lost its majority halfway")
			})
		})
	}
}

// callsWithoutStrong are the calls that cannot have the level Strong.
var callsWithoutStrong = map[string]func(db *kvstore.DB, level kvstore.Consistency) error{
	"Sloppy": func(db *kvstore.DB, level kvstore.Consistency) error {
		_, err := db.Put(ctx, "sloppy", nil, kvstore.Sloppy, level)
		return err
	},
	"Replaces": func(db *kvstore.DB, level kvstore.Consistency) error {
		_, err := db.Put(ctx, "causal", nil, kvstore.Replaces(kvstore.Version{}), level)
		return err
	},
	"batch": func(db *kvstore.DB, level kvstore.Consistency) error {
		var b kvstore.Batch
		b.Put("batched", nil)
		return db.Apply(ctx, &b, level)
	},
	"scan": func(db *kvstore.DB, level kvstore.Consistency) error {
		for _, err := range db.Scan(ctx, level) {
			if err != nil {
				return err
			}
		}
		return nil
	},
	"counter": func(db *kvstore.DB, level kvstore.Consistency) error {
		return db.Counter("counter").Add(ctx, 1, level)
	},
	"set": func(db *kvstore.DB, level kvstore.Consistency) error {
		return db.Set("set").Update(ctx, []string{"element"}, nil, level)
	},
	"map": func(db *kvstore.DB, level kvstore.Consistency) error {
		return db.Map("map").Register("field").Put(ctx, []byte("value"), level)
	},
}

// Some calls refuse the level Strong as an option. If it is the default, they need a majority: no more and no less.
func TestSimStrongDefaultFallsBackToQuorum(t *testing.T) {
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		fewPartitions(i, o)
		o.Read = kvstore.Strong
		o.Write = kvstore.Strong
		o.SloppyQuorum = true
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		var byDefault kvstore.Consistency
		putText(c, 0, "first", "", kvstore.All)
		isolate(c, 0, 1)
		for _, name := range slices.Sorted(maps.Keys(callsWithoutStrong)) {
			require.ErrorIs(t, callsWithoutStrong[name](db, kvstore.Strong), kvstore.ErrInvalid, name)
			require.NoError(t, callsWithoutStrong[name](db, byDefault), name)
		}
		isolate(c, 0)
		for _, name := range slices.Sorted(maps.Keys(callsWithoutStrong)) {
			require.ErrorIs(t, callsWithoutStrong[name](db, byDefault), kvstore.ErrUnavailable, name)
		}
	})
}

// After a crash, a read at Quorum may act like a strong call and discard a write at One that it cannot reach.
// That must end about a minute after all owners are back.
func TestSimReadsSpareLowWritesAMinuteAfterACrash(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Configure: fewPartitions}, func(t *testing.T, c *kvtest.Cluster) {
		putText(c, 0, "key", "old", kvstore.IfAbsent)
		c.Crash(1)
		c.Restart(1)
		c.Settle()
		time.Sleep(time.Minute)

		c.Partition([]int{2})
		putText(c, 2, "key", "new", kvstore.One)
		time.Sleep(time.Second)
		require.Equal(t, "old", string(readItem(c, 0, "key", kvstore.Quorum).Value))
		c.Heal()
		c.Settle()
		require.Equal(t, "new", string(readItem(c, 0, "key", kvstore.All).Value))
	})
}
