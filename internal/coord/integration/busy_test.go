//go:build system || invariants

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// This file has the calls of one key that wait for each other.

func ballots(c *kvtest.Cluster) (n uint64) {
	for _, node := range c.Running() {
		n += node.DB().Metrics().Ballots
	}
	return n
}

// TestSimCallsShareBallots: waiting calls are decided together, and each has a result of its own.
func TestSimCallsShareBallots(t *testing.T) {
	const callers, each = 60, 5
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var counts, values sync.Map
		together(callers, func(i int) {
			for range each {
				n, err := db(c, i).Counter("views").AddAndGet(ctx, 1)
				_, seen := counts.LoadOrStore(n, true)
				assert.True(t, err == nil && !seen, "count %d: %v", n, err)
				it, err := db(c, i).Update(ctx, "n", increment)
				_, seen = values.LoadOrStore(string(it.Value), it.Version)
				assert.True(t, err == nil && !seen, "value %s: %v", it.Value, err)
			}
		})
		require.Less(t, ballots(c), uint64(2*callers*each/5))
		for n := 1; n < callers*each; n += 7 {
			version, _ := values.Load(fmt.Sprint(n))
			_, err := db(c, n).Put(ctx, "n", nil, kvstore.IfUnchanged(version.(kvstore.Version)))
			refused(t, err)
		}
		last, _ := values.Load(fmt.Sprint(callers * each))
		put(t, db(c, 0), "n", "0", kvstore.IfUnchanged(last.(kvstore.Version)))
	})
}

// TestSimReadersTakeNoBallots: reads that meet an accept look again.
func TestSimReadersTakeNoBallots(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{MinDelay: 100 * time.Microsecond, MaxDelay: 300 * time.Microsecond}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "n", "0")
		var done atomic.Bool
		together(13, func(i int) {
			for i > 0 && !done.Load() {
				_, err := db(c, i).Get(ctx, "n")
				assert.NoError(t, err)
			}
			for n := 0; i == 0 && n < 10; n++ {
				_, err := db(c, n).Update(ctx, "n", increment)
				assert.NoError(t, err)
			}
			done.Store(true)
		})
		require.Less(t, ballots(c), uint64(20))
	})
}

// TestSimDrainedCounterAddsUp: what Updates take from a counter, and what is left, is what was added.
func TestSimDrainedCounterAddsUp(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var sum int64
		drain := func() {
			var taken int64
			_, err := db(c, 0).Update(ctx, "usage", func(it kvstore.Item) ([]byte, error) {
				state, _ := crdt.Decode(it.Value)
				taken, _ = state.Count()
				return nil, kvstore.DeleteKey
			})
			assert.NoError(t, err)
			sum += taken
		}
		together(5, func(i int) {
			for range 20 {
				if i == 0 {
					drain()
				} else {
					assert.NoError(t, db(c, i).Counter("usage").Add(ctx, 1))
				}
			}
		})
		drain()
		require.EqualValues(t, 80, sum)
	})
}

// TestSimSilentOwnerHoldsNobodyUp: two nodes take turns with a key while the third is without power.
func TestSimSilentOwnerHoldsNobodyUp(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Crash(2)
		together(2, func(i int) {
			for range 30 {
				began := c.Now()
				_, err := db(c, i).Update(ctx, "n", increment)
				assert.NoError(t, err)
				assert.Less(t, c.Now()-began, 250*time.Millisecond)
			}
		})
	})
}

// TestSimHungFunctionHoldsNobodyUp: nor does its result undo what the others have done meanwhile.
func TestSimHungFunctionHoldsNobodyUp(t *testing.T) {
	for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.One} {
		sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
			hangs, goOn := make(chan struct{}), make(chan struct{})
			hang := sync.OnceFunc(func() { close(hangs); <-goOn })
			together(2, func(i int) {
				if i == 0 {
					_, err := db(c, 0).Update(ctx, "n", func(it kvstore.Item) ([]byte, error) { hang(); return increment(it) }, level)
					assert.NoError(t, err)
					return
				}
				<-hangs
				soon, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				_, err := db(c, 0).Update(soon, "n", increment, level)
				assert.NoError(t, err)
				close(goOn)
			})
			get(t, db(c, 0), "n", "2", kvstore.All)
		})
	}
}

// TestSimCallersLeaveTheQueue: whenever a caller gives up or the node closes, the outcome that it is told
// is true, and the others of its batch are not harmed.
func TestSimCallersLeaveTheQueue(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var applied, unknown atomic.Int64
		closing := db(c, 2)
		together(31, func(i int) {
			if i == 30 {
				time.Sleep(200 * time.Millisecond)
				c.Stop(2)
				return
			}
			node := [...]*kvstore.DB{db(c, 0), closing}[i%2]
			for n := range 20 {
				patience := 5 * time.Second
				if i < 10 {
					patience = time.Duration(1+i+n) * time.Millisecond
				}
				soon, cancel := context.WithTimeout(ctx, patience)
				_, err := node.Update(soon, "n", increment)
				cancel()
				switch {
				case err == nil:
					applied.Add(1)
				case i >= 10:
					assert.True(t, errors.Is(err, kvstore.ErrClosed) && kvstore.OutcomeOf(err) == kvstore.NotApplied, "%v", err)
				case kvstore.OutcomeOf(err) == kvstore.Unknown:
					unknown.Add(1)
				}
			}
		})
		it, err := db(c, 0).Get(ctx, "n", kvstore.Strong)
		require.NoError(t, err)
		var n int64
		_, err = fmt.Sscan(string(it.Value), &n)
		require.NoError(t, err)
		require.True(t, applied.Load() <= n && n <= applied.Load()+unknown.Load(), "%d, with %d applied and %d unknown", n, applied.Load(), unknown.Load())
	})
}
