//go:build system || invariants

package integration_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// readsOfKey holds each kind of majority read of "key".
var readsOfKey = map[string]func(t *testing.T, kv *kvstore.DB) kvstore.Item{
	"Get": func(t *testing.T, kv *kvstore.DB) kvstore.Item {
		it, err := kv.Get(ctx, "key")
		assert.NoError(t, err)
		return it
	},
	"strong Get": func(t *testing.T, kv *kvstore.DB) kvstore.Item {
		it, err := kv.Get(ctx, "key", kvstore.Strong)
		assert.NoError(t, err)
		return it
	},
	"GetMany": func(t *testing.T, kv *kvstore.DB) kvstore.Item {
		items, err := kv.GetMany(ctx, []string{"key", "other"})
		require.NoError(t, err)
		return items[0]
	},
	"Scan": func(t *testing.T, kv *kvstore.DB) (found kvstore.Item) {
		for it, err := range kv.Scan(ctx) {
			assert.NoError(t, err)
			found = it
		}
		return found
	},
	"refusal": func(t *testing.T, kv *kvstore.DB) kvstore.Item {
		_, err := kv.Put(ctx, "key", []byte("refused"), kvstore.IfAbsent)
		return refused(t, err)
	},
}

// An Update finds a sibling alive and renews it, as Redis's EXPIRE does. The sibling expires before the write is sent.
func TestSimUpdateRenewsNoSiblingThatAReadLeftOut(t *testing.T) {
	for name, read := range readsOfKey {
		for _, nodes := range []int{1, 3} {
			t.Run(name, func(t *testing.T) {
				sim.RunWhenReady(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
					expiry := beginWithSiblings(t, c)
					time.Sleep(time.Until(expiry) - 20*time.Millisecond)
					renew := func() {
						_, err := db(c, 0).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
							time.Sleep(time.Until(expiry) + 20*time.Millisecond)
							return it.Value, nil
						}, anHour)
						assert.NoError(t, err)
					}
					var seen kvstore.Item
					meanwhile(renew, 21*time.Millisecond, func() { seen = read(t, db(c, 1)) })
					get(t, db(c, 2), "key", string(seen.Value))
				})
			})
		}
	}
}

func TestSimCausalUpdateRenewsNoValueThatExpiresMeanwhile(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		expiry := beginWithSiblings(t, c)
		time.Sleep(time.Until(expiry) - 20*time.Millisecond)
		_, err := db(c, 0).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
			time.Sleep(time.Until(expiry) + 20*time.Millisecond)
			get(t, db(c, 1), "key", "hidden")
			return it.Value, nil
		}, anHour, kvstore.One)
		require.NoError(t, err)
		get(t, db(c, 0), "key", "hidden")
	})
}

// A sibling expires during every run of the function, but no other call writes the key.
func TestSimSiblingsThatExpireInTurnDoNotFailACausalUpdate(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		const gap = 100 * time.Millisecond
		first := time.Now().Add(time.Second)
		for i := range time.Duration(20) {
			_, err := db(c, 0).Put(ctx, "key", []byte("old"), kvstore.Replaces(kvstore.Version{}), kvstore.ExpiresAt(first.Add(i*gap)))
			require.NoError(t, err)
		}
		time.Sleep(time.Until(first) - gap/2)
		runs := 0
		_, err := db(c, 0).Update(ctx, "key", func(kvstore.Item) ([]byte, error) {
			runs++
			time.Sleep(gap)
			return []byte("new"), nil
		}, kvstore.One)
		require.NoError(t, err)
		require.LessOrEqual(t, runs, 2)
		get(t, db(c, 0), "key", "new")
	})
}

// A Touch merges the siblings of a counter. Its node's clock is behind that of a read which has left one of them out.
func TestSimTouchRenewsNoSiblingThatAReadLeftOut(t *testing.T) {
	for name, read := range readsOfKey {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				c.Skew(1, 400*time.Millisecond)
				lasting := encodeCounter(t, vclock.History{}, vclock.Dot{Stamp: 1, Actor: 1 << 10}, 1)
				brief := encodeCounter(t, vclock.History{}, vclock.Dot{Stamp: 1, Actor: 2 << 10}, 10)
				put(t, db(c, 0), "key", string(lasting), replacesNothing, kvstore.All)
				put(t, db(c, 0), "key", string(brief), replacesNothing, kvstore.TTL(time.Second), kvstore.All)
				require.Len(t, read(t, db(c, 1)).Siblings(), 2)
				time.Sleep(610 * time.Millisecond)
				require.Empty(t, read(t, db(c, 1)).Siblings())
				require.NoError(t, db(c, 0).Touch(ctx, "key", time.Hour))
				require.EqualValues(t, 1, sim.ReadCounter(t, db(c, 2).Counter("key")))
			})
		})
	}
}

func TestSimSiblingStaysExpiredAtASlowerClock(t *testing.T) {
	for name, read := range readsOfKey {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				c.Skew(1, 400*time.Millisecond)
				time.Sleep(time.Until(beginWithSiblings(t, c)) - 390*time.Millisecond)
				require.Equal(t, "hidden", string(read(t, db(c, 1)).Value))
				get(t, db(c, 0), "key", "hidden")
				get(t, db(c, 2), "key", "hidden")
			})
		})
	}
}

// A call with a ballot asks for no confirmation, so it has to remove the sibling.
func TestSimSiblingThatABallotLeftOutStaysExpired(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Skew(1, 400*time.Millisecond)
		expiry := beginWithSiblings(t, c)
		before := get(t, db(c, 0), "key", "shown")
		time.Sleep(time.Until(expiry) - 390*time.Millisecond)
		_, err := db(c, 1).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
			assert.Equal(t, "hidden", string(it.Value))
			return nil, errDeclined
		})
		require.ErrorIs(t, err, errDeclined)
		after := get(t, db(c, 0), "key", "hidden")
		require.Equal(t, before.Version, after.Version)
	})
}

func TestSimExpiredSiblingIsConfirmedWithoutABallot(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		expiry := beginWithSiblings(t, c)
		before := ballots(c)
		time.Sleep(time.Until(expiry))
		get(t, db(c, 0), "key", "hidden")
		require.Equal(t, before, ballots(c))
	})
}

func distant(int, int) time.Duration { return 10 * time.Millisecond }

// The key changes between every read and its confirmation. A ballot for each read would make the puts fail.
func TestSimReadsOfExpiringSiblingsDisturbNoCausalPuts(t *testing.T) {
	for _, name := range []string{"Get", "GetMany", "Scan"} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Distance: distant}, func(t *testing.T, c *kvtest.Cluster) {
				put(t, db(c, 0), "key", "lasting", replacesNothing, kvstore.All)
				before := ballots(c)
				end := time.Now().Add(2 * time.Second)
				var callers sync.WaitGroup
				for i := range 3 {
					callers.Go(func() {
						for time.Now().Before(end) {
							_, err := db(c, i).Put(ctx, "key", []byte("brief"), replacesNothing, kvstore.TTL(300*time.Millisecond))
							assert.NoError(t, err)
							time.Sleep(20 * time.Millisecond)
						}
					})
					callers.Go(func() {
						for time.Now().Before(end) {
							readsOfKey[name](t, db(c, i))
						}
					})
				}
				callers.Wait()
				require.Equal(t, before, ballots(c))
			})
		})
	}
}

// The second sibling expires while the owners confirm the expiry of the first.
func TestSimScanLeavesOutOnlyConfirmedSiblings(t *testing.T) {
	for gap := 5 * time.Millisecond; gap < 100*time.Millisecond; gap += 10 * time.Millisecond {
		sim.RunWhenReady(t, &kvtest.Options{Distance: distant}, func(t *testing.T, c *kvtest.Cluster) {
			c.Skew(1, 400*time.Millisecond)
			expiry := beginWithSiblings(t, c)
			put(t, db(c, 0), "key", "second", replacesNothing, kvstore.ExpiresAt(expiry.Add(gap)), kvstore.All)
			time.Sleep(time.Until(expiry) - 400*time.Millisecond)
			if seen := readsOfKey["Scan"](t, db(c, 1)); string(seen.Value) == "hidden" {
				get(t, db(c, 0), "key", "hidden")
			}
		})
	}
}
