//go:build system || invariants

package integration_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

func stepAllClocks(c *kvtest.Cluster, offset time.Duration) {
	for node := range c.Nodes() {
		c.Skew(node, offset)
	}
}

func TestSimOnlyDoubtfulValuesWaitForTheClocks(t *testing.T) {
	const oneWay = 20 * time.Millisecond
	all := func(c *kvtest.Cluster) { stepAllClocks(c, time.Hour) }
	own := func(c *kvtest.Cluster) { c.Skew(0, time.Hour) }
	ownLongAgo := func(c *kvtest.Cluster) {
		own(c)
		time.Sleep(10 * time.Second)
	}
	for _, test := range []struct {
		name       string
		step       func(*kvtest.Cluster)
		ttl        time.Duration
		level      kvstore.Consistency
		found      bool
		roundTrips int
	}{
		{"a confirmed step, and the owners' confirmation of the expiry", all, time.Minute, kvstore.Quorum, false, 3},
		{"a refuted step", own, time.Minute, kvstore.Quorum, true, 2},
		{"a later expiry", all, 2 * time.Hour, kvstore.Quorum, true, 1},
		{"One", own, time.Minute, kvstore.One, true, 0},
		{"LocalQuorum", own, time.Minute, kvstore.LocalQuorum, true, 1},
		{"a clock that stays wrong only probes a member and forwards", ownLongAgo, time.Minute, kvstore.Quorum, true, 3},
	} {
		t.Run(test.name, func(t *testing.T) {
			o := &kvtest.Options{Distance: func(int, int) time.Duration { return oneWay }}
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
				// A new cluster needs a few comparisons to agree on its timestamps.
				time.Sleep(5 * time.Second)
				put(t, db(c, 0), "key", "value", kvstore.TTL(test.ttl), kvstore.All)
				test.step(c)
				began := c.Now()
				if test.found {
					get(t, db(c, 0), "key", "value", test.level)
				} else {
					absent(t, db(c, 0), "key", test.level)
				}
				require.LessOrEqual(t, int((c.Now()-began)/(2*oneWay)), test.roundTrips)
			})
		})
	}
}

func TestSimPageThatAwaitsTheClocksInVainIsNotSkipped(t *testing.T) {
	const oneWay = 20 * time.Millisecond
	o := &kvtest.Options{Distance: func(int, int) time.Duration { return oneWay }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(5 * time.Second)
		put(t, db(c, 0), "key", "value", kvstore.TTL(time.Minute), kvstore.All)
		// The clock steps while the page is on its way. The time suffices for the page, but not to compare the clocks.
		time.AfterFunc(oneWay*3/2, func() { c.Skew(0, time.Hour) })
		brief, cancel := context.WithTimeout(ctx, 3*oneWay)
		defer cancel()
		var next uint64
		var failure error
		for page, err := range db(c, 0).Pages(brief, 0) {
			next = page.Next
			failure = err
		}
		require.ErrorContains(t, failure, "clock has stepped")
		require.LessOrEqual(t, next, ring.Token("key"))
	})
}

func TestSimTTLCountsFromAStepOfAllClocks(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		warmUpBallots(t, c)
		kv := db(c, 0)
		ttl := kvstore.TTL(time.Minute)
		for i, write := range []func(){
			func() { put(t, kv, "key", "value", ttl) },
			func() { put(t, kv, "key", "value", ttl, kvstore.IfAbsent) },
			func() { put(t, kv, "key", "value", ttl, replacesNothing) },
			func() { require.NoError(t, kv.Counter("key").Add(ctx, 1, ttl)) },
			func() {
				_, err := kv.Update(ctx, "key", increment, ttl)
				require.NoError(t, err)
			},
			func() {
				var b kvstore.Batch
				b.Put("key", []byte("value"), ttl)
				require.NoError(t, kv.Apply(ctx, &b))
			},
		} {
			stepAllClocks(c, time.Duration(i+1)*time.Hour)
			write()
			time.Sleep(10 * time.Second)
			_, err := kv.Get(ctx, "key")
			require.NoError(t, err, "write %d", i)
			require.NoError(t, kv.Delete(ctx, "key"))
		}
	})
}

func TestSimRenewalAcrossAStepRevivesNothing(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		warmUpBallots(t, c)
		put(t, db(c, 0), "key", "value", kvstore.TTL(time.Minute), kvstore.All)
		var readErr error
		expire := sync.OnceFunc(func() {
			stepAllClocks(c, time.Hour)
			_, readErr = db(c, 1).Get(ctx, "key")
		})
		_, err := db(c, 0).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
			expire()
			if !it.Found() {
				return nil, kvstore.ErrNotFound
			}
			return it.Value, nil
		}, kvstore.TTL(24*time.Hour))
		require.ErrorIs(t, readErr, kvstore.ErrNotFound)
		require.ErrorIs(t, err, kvstore.ErrNotFound)
		absent(t, db(c, 2), "key")
	})
}

func TestSimWrongClockWaitsForNoUnreachableVoter(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 6}, func(t *testing.T, c *kvtest.Cluster) {
		time.Sleep(5 * time.Second)
		key := sim.KeyOwnedBy(db(c, 0), "n1", "n2")
		put(t, db(c, 1), key, "value", kvstore.TTL(30*time.Minute), kvstore.All)
		c.Skew(0, time.Hour)
		time.Sleep(5 * time.Second)
		c.Partition([]int{0, 1, 2})
		time.Sleep(30 * time.Second)
		get(t, db(c, 0), key, "value")
	})
}
