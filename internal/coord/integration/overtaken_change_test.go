//go:build system || invariants

package integration_test

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// While a change is delayed, an Update replaces the value with a text, and a plain write erases the receipts. The
// change may succeed only if the Update has seen it.
func TestSimDelayedChangeDoesNotSucceedWithoutEffect(t *testing.T) {
	changes := map[string]func(kv *kvstore.DB, key, mark string) error{
		"counter": func(kv *kvstore.DB, key, mark string) error {
			return kv.Counter(key).Add(ctx, 1, kvstore.RequestID(mark))
		},
		"set": func(kv *kvstore.DB, key, mark string) error { return kv.Set(key).Add(ctx, mark) },
		"map": func(kv *kvstore.DB, key, mark string) error { return kv.Map(key).Counter(mark).Add(ctx, 1) },
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			var isDelayed atomic.Bool
			o := &kvtest.Options{MinDelay: time.Millisecond, MaxDelay: time.Millisecond}
			o.Distance = func(from, _ int) time.Duration {
				if from == 0 && isDelayed.Load() {
					return time.Second
				}
				return 0
			}
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
				unknown := 0
				for step := range 16 {
					key := fmt.Sprint("key", step)
					require.NoError(t, change(db(c, 0), key, "first"))
					time.Sleep(time.Second)
					changed := make(chan error, 1)
					go func() { changed <- change(db(c, 0), key, "second") }()
					time.Sleep(time.Duration(step) * 500 * time.Microsecond)
					isDelayed.Store(true)
					var wasSeen bool
					_, err := db(c, 1).Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
						wasSeen = bytes.Contains(it.Value, []byte("second"))
						return []byte("closed"), nil
					})
					require.NoError(t, err)
					put(t, db(c, 1), key, "published")
					isDelayed.Store(false)
					err = <-changed
					assert.True(t, err != nil || wasSeen, "the change of %s has succeeded without effect", key)
					if kvstore.OutcomeOf(err) == kvstore.Unknown {
						unknown++
					}
					c.Settle()
				}
				require.NotZero(t, unknown, "no change was overtaken")
			})
		})
	}
}

func TestSimContendedAdditionsAllSucceed(t *testing.T) {
	const callers, additions = 12, 25
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "0")
		var group sync.WaitGroup
		for caller := range callers {
			group.Go(func() {
				for range additions {
					assert.NoError(t, db(c, caller%3).Counter("key").Add(ctx, 1))
				}
			})
		}
		group.Wait()
		total, err := db(c, 0).Counter("key").Value(ctx)
		require.NoError(t, err)
		require.EqualValues(t, callers*additions, total)
	})
}
