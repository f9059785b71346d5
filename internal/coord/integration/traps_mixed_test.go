//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file has the traps in which a call destroys or brings out a write that is none of its business.

// readBesideALoneWrite: a put at One is on the far side of a split, and an owner on the near side has
// forgotten its promises before that. Reading there does not undo the put.
func readBesideALoneWrite(read func(*kvstore.DB)) func(*testing.T, *kvtest.Cluster) error {
	return func(t *testing.T, c *kvtest.Cluster) error {
		put(t, db(c, 0), "key", "old", kvstore.IfAbsent)
		get(t, db(c, 0), "key", "old", kvstore.All)
		c.Crash(1)
		c.Restart(1)
		time.Sleep(5 * time.Second) // until the time has passed its range promise
		c.Partition([]int{2})
		put(t, db(c, 2), "key", "new", kvstore.One)
		time.Sleep(time.Second)
		read(db(c, 0))
		c.Heal()
		time.Sleep(time.Minute) // until no node takes another for dead
		if it, err := db(c, 0).Get(ctx, "key", kvstore.All); string(it.Value) != "new" {
			return fmt.Errorf("the key holds %q: %v", it.Value, err)
		}
		return nil
	}
}

func readInAllWays(db *kvstore.DB) {
	_, _ = db.Get(ctx, "key")
	_, _ = db.GetMany(ctx, []string{"key", "other"})
	for range db.Scan(ctx) {
	}
}

func readStrongly(db *kvstore.DB) { _, _ = db.Get(ctx, "key", kvstore.Strong) }

func updateNothing(db *kvstore.DB) {
	_, _ = db.Update(ctx, "key", func(kvstore.Item) ([]byte, error) { return nil, errors.New("no") })
}

// failedWriteStaysAway: a proposer is cut off when only it has its write. Once a strong read has missed
// that, it never appears.
func failedWriteStaysAway(t *testing.T, c *kvtest.Cluster) error {
	cutOff := func(kvstore.Item) ([]byte, error) {
		c.Partition([]int{0})
		return []byte("failed"), nil
	}
	_, err := db(c, 0).Update(ctx, "key", cutOff)
	require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))
	absent(t, db(c, 1), "key", kvstore.Strong)
	c.Heal()
	c.Settle()
	sim.AwaitConnections(c)
	if it, err := db(c, 0).Get(ctx, "key", kvstore.Strong); !errors.Is(err, kvstore.ErrNotFound) {
		return fmt.Errorf("the key holds %q: %v", it.Value, err)
	}
	return nil
}

// oneClockSteps: no call that writes ends a value early because its node's clock has just stepped.
func oneClockSteps(t *testing.T, c *kvtest.Cluster) error {
	ttl, node := kvstore.TTL(30*time.Minute), db(c, 2)
	same := func(it kvstore.Item) ([]byte, error) { return it.Value, nil }
	calls := map[string]func(key string){
		"Touch":    func(key string) { _ = node.Touch(ctx, key, 30*time.Minute) },
		"Get":      func(key string) { _, _ = node.Get(ctx, key, kvstore.Strong) },
		"IfAbsent": func(key string) { _, _ = node.Put(ctx, key, []byte("another"), kvstore.IfAbsent) },
		"Update":   func(key string) { _, _ = node.Update(ctx, key, same, ttl) },
		"causal":   func(key string) { _, _ = node.Update(ctx, key, same, ttl, kvstore.One) },
		"Put":      func(key string) { _, _ = node.Put(ctx, key, []byte("alive"), ttl) },
	}
	for _, step := range []time.Duration{time.Hour, -time.Hour} {
		for _, name := range []string{"Touch", "Get", "IfAbsent", "Update", "causal", "Put"} {
			key := fmt.Sprint(name, step)
			put(t, db(c, 0), key, "alive", ttl, kvstore.All)
			c.Skew(2, step)
			_, missing := node.Get(ctx, key, kvstore.One)
			calls[name](key)
			c.Skew(2, 0)
			if errors.Is(missing, kvstore.ErrNotFound) {
				return fmt.Errorf("a node whose clock is off by %v takes the value for expired", step)
			}
			if it, err := db(c, 0).Get(ctx, key, kvstore.All); string(it.Value) != "alive" {
				return fmt.Errorf("%s at a node whose clock is off by %v leaves %q: %v", name, step, it.Value, err)
			}
		}
	}
	return nil
}

// overtakenAtAll: a majority votes for a write at All, so reads may show it, and the last owner has a
// concurrent write at Quorum. The first one must not be made a second time, above the other.
func overtakenAtAll(t *testing.T, c *kvtest.Cluster) error {
	writes := map[string]func(key string) error{
		"put": func(key string) error {
			_, err := db(c, 0).Put(ctx, key, []byte("first"), kvstore.All)
			return err
		},
		"batch": func(key string) error {
			var b kvstore.Batch
			b.Put(key, []byte("first"))
			b.Put("other", nil)
			return db(c, 0).Apply(ctx, &b, kvstore.All)
		},
	}
	for key, write := range writes {
		last := probe.Store(db(c, 2))
		dot := vclock.Dot{Stamp: last.Clock.TimestampAtNowPlus(100 * time.Millisecond),
			Actor: last.Self.LastWriterWinsActor(paxos.Tentative)}
		copyTo(t, c, 2, key, replica.Record{Dot: dot, Value: []byte("concurrent")})
		require.NoError(t, write(key))
		if it, err := db(c, 0).Get(ctx, key, kvstore.All); string(it.Value) != "concurrent" {
			return fmt.Errorf("after a %s the key holds %q: %v", key, it.Value, err)
		}
		time.Sleep(time.Second) // until the time has passed that stamp
	}
	return nil
}

// TestSimAllAfterOneBesideARival: of five owners, the fourth objects to a put at All with a concurrent
// write, before the fifth can tell of an earlier one at One. The put still wins over that.
func TestSimAllAfterOneBesideARival(t *testing.T) {
	var far atomic.Bool
	distance := func(from, to int) time.Duration {
		if !far.Load() || from == to {
			return 0
		}
		return []time.Duration{3: 30 * time.Millisecond, 4: 45 * time.Millisecond}[from]
	}
	o := &kvtest.Options{Nodes: 5, MinDelay: time.Millisecond, MaxDelay: time.Millisecond, Distance: distance, Configure: replicas(5)}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		far.Store(true)
		c.Skew(3, 100*time.Millisecond)
		c.Skew(4, 200*time.Millisecond)
		put(t, db(c, 4), "key", "earlier", kvstore.One)
		together(2, func(i int) {
			if i == 0 {
				put(t, db(c, 3), "key", "rival")
				return
			}
			time.Sleep(2 * time.Millisecond)
			put(t, db(c, 0), "key", "later", kvstore.All)
		})
		it, err := db(c, 1).Get(ctx, "key", kvstore.All)
		require.NoError(t, err)
		require.Contains(t, []string{"later", "rival"}, string(it.Value))
	})
}

// allAfterOne: a put at All wins over an earlier one at One that only a node with a fast clock has.
func allAfterOne(t *testing.T, c *kvtest.Cluster) error {
	c.Skew(2, 400*time.Millisecond)
	c.Cut(2, 0)
	c.Cut(2, 1)
	put(t, db(c, 2), "key", "earlier", kvstore.One)
	c.Heal()
	put(t, db(c, 0), "key", "later", kvstore.All)
	if it, err := db(c, 0).Get(ctx, "key", kvstore.All); string(it.Value) != "later" {
		return fmt.Errorf("the key holds %q: %v", it.Value, err)
	}
	return nil
}

// TestSimTouchOfSiblingsGetsNewVersion: two sides add to a set, and a Touch merges them. A causal delete of what one side
// had read before leaves the other side's element.
func TestSimTouchOfSiblingsGetsNewVersion(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		c.Partition([]int{2})
		require.NoError(t, db(c, 0).Set("cart").Add(ctx, "milk"))
		time.Sleep(10 * time.Second) // until node 2 coordinates its changes itself
		require.NoError(t, db(c, 2).Set("cart").Add(ctx, "bread", kvstore.One))
		read, err := db(c, 2).Get(ctx, "cart", kvstore.One)
		require.NoError(t, err)
		c.Heal()
		c.Settle()
		sim.AwaitConvergence(c, time.Minute)
		require.NoError(t, db(c, 0).Touch(ctx, "cart", time.Hour))
		require.NoError(t, db(c, 2).Delete(ctx, "cart", kvstore.Replaces(read.Version)))
		left, err := db(c, 0).Set("cart").Elements(ctx)
		require.NoError(t, err)
		require.Contains(t, left, "milk")
	})
}
