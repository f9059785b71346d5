//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimIncrementsAddUp: callers at all nodes increment one key. No call fails, and the nodes wait
// for each other instead of wasting runs of the function.
func TestSimIncrementsAddUp(t *testing.T) {
	const callers, each = 64, 5
	for _, nodes := range []int{1, 3, 7} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
				var runs atomic.Int64
				together(callers, func(i int) {
					for range each {
						_, err := db(c, i).Update(ctx, "n", func(it kvstore.Item) ([]byte, error) {
							runs.Add(1)
							return increment(it)
						})
						assert.NoError(t, err)
					}
				})
				get(t, db(c, 0), "n", strconv.Itoa(callers*each))
				require.Less(t, runs.Load(), int64(callers*each*11/10))
			})
		})
	}
}

func TestSimSlowFunctionsTakeTurns(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		together(3, func(i int) {
			for range 3 {
				_, err := db(c, i).Update(ctx, "n", func(it kvstore.Item) ([]byte, error) {
					time.Sleep(300 * time.Millisecond)
					return increment(it)
				})
				assert.NoError(t, err)
			}
		})
		get(t, db(c, 0), "n", "9")
	})
}

// TestSimFunctionReadsItsKey: the function's own reads neither wait for its ballot nor cost it a rerun.
func TestSimFunctionReadsItsKey(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "n", "1", kvstore.Strong, kvstore.All)
		runs, began := 0, c.Now()
		_, err := db(c, 0).Update(ctx, "n", func(it kvstore.Item) ([]byte, error) {
			runs++
			get(t, db(c, 0), "n", "1")
			get(t, db(c, 1), "n", "1", kvstore.Strong)
			return increment(it)
		})
		require.NoError(t, err)
		require.Equal(t, 1, runs)
		require.Less(t, c.Now()-began, 100*time.Millisecond)
	})
}

// TestSimRenewalsNeverUndoADelete: whichever of the two comes first, the key is gone afterwards.
func TestSimRenewalsNeverUndoADelete(t *testing.T) {
	errGone := errors.New("gone")
	for name, renew := range map[string]func(kv store, key string) error{
		"update": func(kv store, key string) error {
			_, err := kv.Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
				if !it.Found() {
					return nil, errGone
				}
				return it.Value, nil
			}, kvstore.TTL(time.Hour))
			return err
		},
		"touch": func(kv store, key string) error { return kv.Touch(ctx, key, time.Hour) },
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				c.Skew(1, 200*time.Millisecond)
				for round := range 150 {
					key := fmt.Sprint("session", round)
					put(t, db(c, 0), key, "user")
					together(2, func(i int) {
						if i == 0 {
							time.Sleep(time.Duration(round) * 50 * time.Microsecond)
							assert.NoError(t, db(c, round).Delete(ctx, key))
							return
						}
						for range 2 {
							err := renew(db(c, round+1+round/3%2), key)
							assert.True(t, err == nil || errors.Is(err, errGone) || errors.Is(err, kvstore.ErrNotFound), "%v", err)
						}
					})
					absent(t, db(c, round), key)
				}
			})
		})
	}
}

func TestSimUpdateAwaitsItsLevel(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.SlowDisk(2, 300*time.Millisecond)
		_, err := db(c, 0).Update(ctx, "n", increment, kvstore.All)
		require.NoError(t, err)
		get(t, db(c, 2), "n", "1", kvstore.One)

		c.Crash(2)
		time.Sleep(30 * time.Second) // until it counts as dead
		_, err = db(c, 0).Update(ctx, "n", increment, kvstore.All)
		require.ErrorIs(t, err, kvstore.ErrUnavailable)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		get(t, db(c, 1), "n", "1")
	})
}
