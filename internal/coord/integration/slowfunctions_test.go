//go:build system || invariants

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

// A function that overlaps needs a second ballot. That must not make a key serve fewer calls than if each function
// waited for the one before, even if the functions are only a little slower than the initial lease.
func TestSimOverlapDoesNotLowerThroughput(t *testing.T) {
	const work, timeout, calls = 110 * time.Millisecond, time.Second, 120
	const interval = work / 3
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for key, callers := range [][]kvstore.KV{{db(c, 0)}, {db(c, 0), db(c, 1), db(c, 2)}, {c.Client(nil)}} {
			var served atomic.Int64
			together(calls, func(i int) {
				time.Sleep(interval * time.Duration(i))
				ctx, cancel := context.WithTimeout(ctx, timeout)
				defer cancel()
				_, err := callers[i%len(callers)].Update(ctx, fmt.Sprint(key), func(kvstore.Item) ([]byte, error) {
					time.Sleep(work)
					return nil, errDeclined
				})
				if errors.Is(err, errDeclined) {
					served.Add(1)
				}
			})
			require.Greater(t, served.Load(), int64((calls*interval+timeout)/work), key)
		}
	})
}

// A function may lose its turn early because those before it wrote nothing. Its result still goes ahead of the calls
// that have not run yet.
func TestSimWriterAmongFailingFunctionsKeepsItsPlace(t *testing.T) {
	const slowWork, work = 300 * time.Millisecond, 40 * time.Millisecond
	const calls, writer = 100, 20
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var startedBeforeWrite atomic.Int64
		together(calls, func(i int) {
			time.Sleep(time.Duration(i) * time.Millisecond)
			_, err := db(c, 0).Update(ctx, "k", func(it kvstore.Item) ([]byte, error) {
				switch {
				case it.Found():
					return nil, errDeclined
				case i == writer:
					time.Sleep(work)
					return []byte("page"), nil
				}
				startedBeforeWrite.Add(1)
				time.Sleep(slowWork)
				return nil, errDeclined
			})
			if i == writer {
				assert.NoError(t, err)
			}
		})
		require.Less(t, startedBeforeWrite.Load(), int64(writer+5))
	})
}

// Between distant owners, a second ballot takes longer than such a function, and would make calls miss their deadlines.
func TestSimFunctionsDoNotOverlapBetweenDistantOwners(t *testing.T) {
	const work, distance, calls = 110 * time.Millisecond, 75 * time.Millisecond, 100
	const interval = work / 3
	o := &kvtest.Options{Distance: func(_, _ int) time.Duration { return distance }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		kv := c.Client(nil)
		var served atomic.Int64
		together(calls, func(i int) {
			time.Sleep(interval * time.Duration(i))
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) {
				time.Sleep(work)
				return nil, errDeclined
			})
			if errors.Is(err, errDeclined) {
				served.Add(1)
			}
		})
		require.GreaterOrEqual(t, served.Load(), int64(calls*interval/(work+2*distance)))
	})
}

// A sharedOrigin divides two cores among its queries. The first fails, as do those that begin before downUntil.
type sharedOrigin struct {
	downUntil time.Time
	running   atomic.Int64
	used      atomic.Bool
}

func (o *sharedOrigin) query(ctx context.Context) error {
	const cores, work, step = 2, 600 * time.Millisecond, 10 * time.Millisecond
	o.running.Add(1)
	defer o.running.Add(-1)
	if !o.used.Swap(true) || time.Now().Before(o.downUntil) {
		time.Sleep(work)
		return errors.New("the origin is down")
	}
	for left := work; left > 0 && ctx.Err() == nil; left -= step * cores / time.Duration(max(o.running.Load(), cores)) {
		time.Sleep(step)
	}
	return ctx.Err()
}

// After a failure, overlapping functions must not keep an origin too busy to answer any of them.
func TestSimFailedFillStartsNoStampede(t *testing.T) {
	const calls, interval = 500, 20 * time.Millisecond
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for way, callers := range [][]kvstore.KV{{db(c, 0)}, {db(c, 0), db(c, 1), db(c, 2)}, {c.Client(nil)}} {
			for _, test := range []struct {
				outage, queryTimeout time.Duration
				minServed            int64
			}{
				{0, time.Hour, calls * 3 / 4},
				{0, time.Second, calls * 3 / 4},
				{2 * time.Second, time.Hour, calls / 3},
				{2 * time.Second, time.Second, calls / 3},
			} {
				key := fmt.Sprint(way, " ", test.outage, " ", test.queryTimeout)
				origin := sharedOrigin{downUntil: time.Now().Add(test.outage)}
				var served atomic.Int64
				together(calls, func(i int) {
					time.Sleep(interval * time.Duration(i))
					ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
					defer cancel()
					_, err := callers[i%len(callers)].Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
						if it.Found() {
							return nil, errDeclined
						}
						ctx, cancel := context.WithTimeout(ctx, test.queryTimeout)
						defer cancel()
						return []byte("page"), origin.query(ctx)
					})
					if err == nil || errors.Is(err, errDeclined) {
						served.Add(1)
					}
				})
				t.Logf("%s: %d served", key, served.Load())
				assert.GreaterOrEqual(t, served.Load(), test.minServed, key)
			}
		}
	})
}

func TestSimBusyKeyReportsAnOriginThatStaysDown(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		kv := c.Client(nil)
		together(300, func(i int) {
			time.Sleep(time.Duration(i) * time.Second / 30)
			ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
			defer cancel()
			_, err := kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) {
				time.Sleep(200 * time.Millisecond)
				return nil, errDeclined
			})
			assert.ErrorIs(t, err, errDeclined)
		})
	})
}

// Functions that time out must keep overlapping if they also do so alone. One at a time, these would fall behind.
func TestSimFunctionsOverlapIfTheirOriginHangs(t *testing.T) {
	errHung := fmt.Errorf("the origin: %w", context.DeadlineExceeded)
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []kvstore.KV{db(c, 0), c.Client(nil)} {
			together(120, func(i int) {
				time.Sleep(time.Duration(i/4) * time.Second / 2)
				ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
				defer cancel()
				_, err := kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) {
					time.Sleep(500 * time.Millisecond)
					return nil, errHung
				})
				assert.ErrorIs(t, err, errHung)
			})
		}
	})
}
