//go:build system || invariants

package integration_test

import (
	"context"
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

// regions has three nodes, each so far from the others.
func regions(distance time.Duration) *kvtest.Options {
	return &kvtest.Options{Distance: func(int, int) time.Duration { return distance }}
}

// keepCalling makes a call so often, without waiting for the last one, until stop is called.
func keepCalling(every time.Duration, call func()) (stop func()) {
	var callers sync.WaitGroup
	var stopped atomic.Bool
	callers.Go(func() {
		for ; !stopped.Load(); time.Sleep(every + 7) {
			callers.Go(call)
		}
	})
	return func() {
		stopped.Store(true)
		callers.Wait()
	}
}

func addWithin(node *kvstore.DB, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return node.Counter("key").Add(ctx, 1)
}

func TestSimBusyKeyRecoversFromAPause(t *testing.T) {
	for name, call := range map[string]func(*kvstore.DB) error{
		"Add": func(node *kvstore.DB) error { return addWithin(node, time.Second) },
		"an Update that takes a moment": func(node *kvstore.DB) error {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := node.Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
				time.Sleep(300 * time.Microsecond) // so that some call of each batch runs out of time
				return increment(it)
			})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, regions(30*time.Millisecond), func(t *testing.T, c *kvtest.Cluster) {
				var lastFailure atomic.Int64
				stop := keepCalling(4*time.Millisecond, func() {
					if call(db(c, 0)) != nil {
						lastFailure.Store(int64(c.Now()))
					}
				})
				c.Freeze(1, 1500*time.Millisecond)
				c.Freeze(2, 1500*time.Millisecond)
				thaw := c.Now() + 1500*time.Millisecond
				time.Sleep(6 * time.Second)
				stop()
				require.Positive(t, lastFailure.Load())
				require.Less(t, time.Duration(lastFailure.Load()), thaw+2*time.Second)
			})
		})
	}
}

func TestSimHastyCallsDecideNoOthersFate(t *testing.T) {
	for name, hasty := range map[string]func(*kvstore.DB){
		"their deadlines": func(node *kvstore.DB) { _ = addWithin(node, 150*time.Millisecond) },
		"they are cancelled": func(node *kvstore.DB) {
			ctx, cancel := context.WithCancel(ctx)
			defer time.AfterFunc(60*time.Millisecond, cancel).Stop()
			_ = node.Counter("key").Add(ctx, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, regions(45*time.Millisecond), func(t *testing.T, c *kvtest.Cluster) {
				defer keepCalling(20*time.Millisecond, func() { hasty(db(c, 0)) })()
				for range 3 {
					time.Sleep(300 * time.Millisecond)
					require.NoError(t, addWithin(db(c, 0), 600*time.Millisecond))
				}
			})
		})
	}
}

// TestSimSharedBatchFailsEachCallAsItsOwn: calls that wait together learn why, with their own verb and outcome.
func TestSimSharedBatchFailsEachCallAsItsOwn(t *testing.T) {
	sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
		c.Stop(1)
		c.Stop(2)
		together(4, func(i int) {
			op, err := "delete", error(nil)
			if i%2 == 0 {
				err = db(c, 0).Delete(ctx, "key", kvstore.Strong)
			} else {
				op = "put"
				_, err = db(c, 0).Put(ctx, "key", nil, kvstore.Strong)
			}
			var failed *kvstore.QuorumError
			require.ErrorAs(t, err, &failed)
			require.Equal(t, op, failed.Op)
			require.Equal(t, kvstore.Strong, failed.Level)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		})
	})
}

// TestSimNewSessionCostsNothing: a session that has seen nothing of a key has nothing to bring to a majority first.
func TestSimNewSessionCostsNothing(t *testing.T) {
	const distance = 50 * time.Millisecond
	sim.RunWhenReady(t, regions(distance), func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "other", "so that ballots have begun", kvstore.IfAbsent)
		session, began := kvstore.WithSession(ctx), c.Now()
		require.NoError(t, db(c, 0).Counter("counter").Add(session, 1))
		_, err := db(c, 0).Put(session, "absent", nil, kvstore.IfAbsent)
		require.NoError(t, err)
		_, err = db(c, 0).Update(session, "updated", func(kvstore.Item) ([]byte, error) { return []byte("value"), nil })
		require.NoError(t, err)
		require.Less(t, c.Now()-began, 7*2*distance, "each call takes two round trips")
	})
}

// TestSimSessionKeepsWhatABallotHasFound: node 2 has missed a delete, of which a session learns by a call that writes nothing.
func TestSimSessionKeepsWhatABallotHasFound(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "old", kvstore.All)
		c.Partition([]int{2})
		require.NoError(t, db(c, 0).Delete(ctx, "key"))

		touched, updated := kvstore.WithSession(ctx), kvstore.WithSession(ctx)
		require.ErrorIs(t, db(c, 0).Touch(touched, "key", time.Hour), kvstore.ErrNotFound)
		_, err := db(c, 0).Update(updated, "key", func(kvstore.Item) ([]byte, error) { return nil, kvstore.DeleteKey })
		require.NoError(t, err)
		for _, session := range []context.Context{touched, updated} {
			_, err := db(c, 2).Get(session, "key", kvstore.One)
			require.Error(t, err)
		}
	})
}

// TestSimDistantProposerGetsItsTurn: two near nodes keep taking ballots while the third one's are on their way.
func TestSimDistantProposerGetsItsTurn(t *testing.T) {
	const distance = 110 * time.Millisecond
	o := &kvtest.Options{Distance: func(a, b int) time.Duration { return time.Duration(a/2+b/2) * distance }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		defer keepCalling(20*time.Millisecond, func() { assert.NoError(t, db(c, 0).Counter("key").Add(ctx, 1)) })()
		for range 10 {
			time.Sleep(time.Second)
			began := c.Now()
			require.NoError(t, db(c, 2).Counter("key").Add(ctx, 1))
			require.Less(t, c.Now()-began, 5*2*distance)
		}
	})
}
