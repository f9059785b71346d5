package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// Many callers want to compute one missing value. The first result is written, and serves them all.
func TestSimSlowResultIsWritten(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		callers := []kvstore.KV{db(c, 0), db(c, 1), db(c, 2), c.Client(nil)}
		for _, work := range []time.Duration{150 * time.Millisecond, 2 * time.Second} {
			fill := func(it kvstore.Item) ([]byte, error) {
				if it.Found() {
					return nil, errDeclined
				}
				time.Sleep(work)
				return []byte("page"), nil
			}
			began := time.Now()
			together(200, func(i int) {
				_, err := callers[i%len(callers)].Update(ctx, fmt.Sprint(work), fill)
				if !errors.Is(err, errDeclined) {
					assert.NoError(t, err)
				}
			})
			require.Less(t, time.Since(began), 2*work+time.Second)
		}
	})
}

// Slow Updates keep arriving far faster than their key can serve them. It still spends its time on calls that succeed.
func TestSimOverloadedKeyKeepsItsThroughput(t *testing.T) {
	const work, timeout, span = 150 * time.Millisecond, 2 * time.Second, 6 * time.Second
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for key, callers := range [][]kvstore.KV{{db(c, 0)}, {db(c, 0), db(c, 1), db(c, 2)}, {c.Client(nil)}} {
			const calls = 600
			var served atomic.Int64
			together(calls, func(i int) {
				time.Sleep(span / calls * time.Duration(i))
				ctx, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				_, err := callers[i%len(callers)].Update(ctx, fmt.Sprint(key), func(it kvstore.Item) ([]byte, error) {
					time.Sleep(work)
					return increment(it)
				})
				if err == nil {
					served.Add(1)
				}
			})
			require.GreaterOrEqual(t, served.Load(), int64(span/work), key)
		}
	})
}

// Slow functions that write nothing cannot invalidate each other's results, so they do not wait for each other.
func TestSimSlowFunctionsThatWriteNothingOverlap(t *testing.T) {
	const work = 500 * time.Millisecond
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for way, kv := range []kvstore.KV{db(c, 0), c.Client(nil)} {
			for _, ending := range []string{"fails", "deletes nothing", "fails after a write", "panics after a write"} {
				key := fmt.Sprint(way, " ", ending)
				together(30, func(i int) {
					time.Sleep(time.Duration(i) * work / 4)
					began := time.Now()
					defer func() {
						assert.Contains(t, []any{nil, ending}, recover())
						assert.Less(t, time.Since(began), 7*work, key)
					}()
					_, err := kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) {
						time.Sleep(work)
						switch {
						case ending == "deletes nothing":
							return nil, kvstore.DeleteKey
						case ending != "fails" && i == 0:
							return []byte("page"), nil
						case ending == "panics after a write":
							panic(ending)
						}
						return nil, errDeclined
					})
					if !errors.Is(err, errDeclined) {
						assert.NoError(t, err, key)
					}
				})
			}
		}
	})
}
