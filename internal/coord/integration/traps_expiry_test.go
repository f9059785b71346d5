//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/coord/keylock"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// This file has the traps around a value that has just expired.

// refusalBesideAWrite: a condition is refused for an expired value, and an Update follows in the same batch. The version
// in the refusal must not be that of the Update's value, which its caller has never seen.
func refusalBesideAWrite(t *testing.T, c *kvtest.Cluster) error {
	kv, key := db(c, 0), sim.KeyOwnedBy(db(c, 0), "n1", "n2", "n3") // Without a copy the node refuses nothing by a read.
	old := put(t, kv, key, "old", kvstore.TTL(time.Second))
	time.Sleep(2 * time.Second)
	var shown kvstore.Item
	together(3, func(i int) {
		time.Sleep(time.Duration(i) * 20 * time.Millisecond)
		switch i {
		case 0: // This call keeps the other two in the queue, and then leaves without having sent anything.
			func() {
				defer func() { _ = recover() }()
				_, _ = kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) {
					time.Sleep(50 * time.Millisecond)
					panic("gone")
				})
			}()
		case 1:
			_, err := kv.Put(ctx, key, []byte("refused"), kvstore.IfUnchanged(old))
			shown = refused(t, err)
		case 2:
			_, err := kv.Update(ctx, key, increment)
			require.NoError(t, err)
		}
	})
	require.False(t, shown.Found())
	if _, err := kv.Put(ctx, key, []byte("blind"), kvstore.IfUnchanged(shown.Version)); err == nil {
		return errors.New("a condition on the absent key has overwritten the Update")
	}
	get(t, kv, key, "1")
	return nil
}

// expiredBySomeClocks: once a read has missed a value, no call finds it at a node whose clock is behind.
func expiredBySomeClocks(t *testing.T, c *kvtest.Cluster) (err error) {
	c.Skew(1, -400*time.Millisecond)
	kv, ttl := db(c, 0), kvstore.TTL(time.Second)
	writes := []func(key string){
		func(key string) { put(t, kv, key, "plain", ttl) },
		func(key string) { put(t, kv, key, "strong", ttl, kvstore.IfAbsent) },
		func(key string) { put(t, kv, key, "causal", ttl, kvstore.Replaces(kvstore.Version{})) },
		func(key string) { require.NoError(t, kv.Counter(key).Add(ctx, 1, ttl)) },
	}
	reads := []func(key string){
		func(key string) { absent(t, kv, key) },
		func(key string) {
			items, err := kv.GetMany(ctx, []string{key, "other"})
			require.NoError(t, err)
			require.False(t, items[0].Found())
		},
	}
	for i, write := range writes {
		for j, read := range reads {
			key := fmt.Sprint("write ", i, ", read ", j)
			write(key)
			time.Sleep(1100 * time.Millisecond)
			read(key)
			if _, missed := db(c, 1).Get(ctx, key); !errors.Is(missed, kvstore.ErrNotFound) {
				err = errors.Join(err, fmt.Errorf("%s: the value is back: %v", key, missed))
			}
		}
	}
	return err
}

// TestSimReadBesideASlowTouch: a Touch finds a value alive, and its sync outlasts the expiry by a second. A Get must not
// miss the value meanwhile, since later ones find it.
func TestSimReadBesideASlowTouch(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		sim.RunWhenReady(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
			kv, remote := db(c, 0), c.Client(nil, 0)
			put(t, remote, "first", "value")
			put(t, kv, "key", "value", kvstore.TTL(50*time.Millisecond), kvstore.IfAbsent)
			for i := range nodes {
				c.SlowDisk(i, time.Second)
			}
			readers := []kvstore.KV{kv, remote}
			meanwhile := make([]error, len(readers))
			together(len(readers)+1, func(i int) {
				if i == len(readers) {
					require.NoError(t, kv.Touch(ctx, "key", time.Hour))
					return
				}
				time.Sleep(700 * time.Millisecond)
				_, meanwhile[i] = readers[i].Get(ctx, "key")
			})
			require.NoError(t, errors.Join(meanwhile...))
			get(t, kv, "key", "value")
		})
	}
}

// TestSimHerdAtAnExpiry: more readers than may wait for a ballot meet at a value that has just expired, and none is refused.
func TestSimHerdAtAnExpiry(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "value", kvstore.TTL(time.Second))
		time.Sleep(1100 * time.Millisecond)
		together(keylock.MaxWaiters+500, func(int) { absent(t, db(c, 0), "key") })
	})
}

// TestSimExpiryOnFullVolumes: the delete of an expired causal value has the old siblings beside it if an owner has missed them.
// Full volumes take it all the same.
func TestSimExpiryOnFullVolumes(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		kv, ttl := db(c, 0), kvstore.TTL(30*time.Second)
		fill := func(i int) { c.Node(i).Disk().SetCapacity(c.Node(i).Disk().Used() + 32<<10) }
		put(t, kv, "first", "value", kvstore.All, kvstore.IfAbsent)
		fill(2)
		time.Sleep(15 * time.Second)
		for i := range 3 {
			put(t, kv, fmt.Sprint("causal", i), "value", ttl, kvstore.Replaces(kvstore.Version{}))
			require.NoError(t, kv.Counter(fmt.Sprint("counter", i)).Add(ctx, 1, ttl, kvstore.One))
		}
		time.Sleep(time.Second)
		fill(0)
		fill(1)
		time.Sleep(30 * time.Second)
		_, err := kv.Put(ctx, "other", []byte("value"))
		require.ErrorIs(t, err, kvstore.ErrNoSpace)
		for i := range 3 {
			abandonRenewal(t, c, fmt.Sprint("causal", i), 0, 1)
			abandonRenewal(t, c, fmt.Sprint("counter", i), 0, 1)
			absent(t, db(c, i), fmt.Sprint("causal", i))
			absent(t, db(c, i), fmt.Sprint("counter", i))
		}
	})
}

// TestSimExpiryWithinMaxRequest: reads whose deletes hang take no longer than any call may.
func TestSimExpiryWithinMaxRequest(t *testing.T) {
	const maxRequest = 2 * time.Second
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = maxRequest }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		kv, keys := db(c, 0), make([]string, 100)
		for i := range keys {
			keys[i] = fmt.Sprint("key", i)
			put(t, kv, keys[i], "value", kvstore.ExpiresAt(time.Now().Truncate(time.Minute).Add(2*time.Minute)))
		}
		c.Crash(2)
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(2 * time.Minute)))
		for _, key := range keys {
			abandonRenewal(t, c, key, 0, 1)
		}
		c.SlowDisk(1, time.Minute)
		defer c.SlowDisk(1, 0)
		c.Freeze(1, maxRequest/4) // The reads use up a part of the time.
		together(2, func(i int) {
			began := time.Now()
			var err error
			if i == 0 {
				_, err = kv.Get(ctx, keys[0])
			} else {
				_, err = kv.GetMany(ctx, keys[1:])
			}
			require.ErrorContains(t, err, "deadline exceeded")
			require.LessOrEqual(t, time.Since(began), maxRequest+maxRequest/10)
		})
	})
}

// TestSimReadsOfExpiredValuesWriteNothing: a read takes no ballot if no call can find the value again, or if the
// read or the put has a low level.
func TestSimReadsOfExpiredValuesWriteNothing(t *testing.T) {
	ttl := kvstore.TTL(time.Second)
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		kv := db(c, 0)
		put(t, kv, "long ago", "value", ttl)
		time.Sleep(11 * time.Second)
		put(t, kv, "read at One", "value", ttl, kvstore.All)
		put(t, kv, "put at One", "value", ttl, kvstore.One)
		time.Sleep(time.Second)
		absent(t, kv, "read at One", kvstore.One)
		for _, key := range []string{"long ago", "put at One"} {
			absent(t, kv, key)
		}
		require.Zero(t, kv.Metrics().Ballots)
	})
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "value", ttl)
		time.Sleep(time.Second)
		absent(t, db(c, 0), "key")
		require.Zero(t, db(c, 0).Metrics().Ballots)
	})
}

// TestSimReadOfExpiredValueKeepsUnseenOnes: a read that deletes an expired causal value leaves the writes at One on the
// far side of a split.
func TestSimReadOfExpiredValueKeepsUnseenOnes(t *testing.T) {
	blind, ttl := kvstore.Replaces(kvstore.Version{}), kvstore.TTL(time.Second)
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "first", "so that there is data", kvstore.All)
		c.Partition([]int{2})
		time.Sleep(15 * time.Second) // until node 2 coordinates its changes itself
		put(t, db(c, 2), "key", "far", blind, kvstore.One)
		require.NoError(t, db(c, 2).Counter("count").Add(ctx, 5, kvstore.One))
		time.Sleep(time.Second)
		put(t, db(c, 0), "key", "near", blind, ttl)
		require.NoError(t, db(c, 0).Counter("count").Add(ctx, 1, ttl))
		time.Sleep(1100 * time.Millisecond)
		abandonRenewal(t, c, "key", 0, 1)
		abandonRenewal(t, c, "count", 0, 1)
		absent(t, db(c, 0), "key")
		absent(t, db(c, 0), "count")
		c.Heal()
		time.Sleep(time.Minute)
		get(t, db(c, 0), "key", "far")
		require.EqualValues(t, 5, sim.ReadCounter(t, db(c, 0).Counter("count")))
	})
}

// TestSimSiblingExpiresDuringACall: no call may be shown a value that the key has never had.
//
//  1. The key has the siblings "hidden" and "shown", and the owners answer a call with both.
//  2. While the answers are on their way, a put of "new" reaches all owners.
//  3. "shown" expires. The key has gone from "shown" to "new", but in the answers only "hidden" is left.
func TestSimSiblingExpiresDuringACall(t *testing.T) {
	type call func(t *testing.T, kv *kvstore.DB) kvstore.Item
	getAt := func(level kvstore.Consistency) call {
		return func(t *testing.T, kv *kvstore.DB) kvstore.Item {
			it, err := kv.Get(ctx, "key", level)
			require.NoError(t, err)
			return it
		}
	}
	calls := map[string]call{
		"Get":        getAt(kvstore.Default),
		"strong Get": getAt(kvstore.Strong),
		"GetMany": func(t *testing.T, kv *kvstore.DB) kvstore.Item {
			items, err := kv.GetMany(ctx, []string{"key", "other"})
			require.NoError(t, err)
			return items[0]
		},
		"refusal by a read": func(t *testing.T, kv *kvstore.DB) kvstore.Item {
			_, err := kv.Put(ctx, "key", []byte("refused"), kvstore.IfAbsent)
			return refused(t, err)
		},
		"refusal by a ballot": func(t *testing.T, kv *kvstore.DB) kvstore.Item {
			// The node's own copy seems to be behind this version, so no read is tried.
			_, err := kv.Put(ctx, "key", []byte("refused"), kvstore.IfUnchanged(kvstore.NewVersion(vclock.NewStamp(time.Now()))))
			return refused(t, err)
		},
		"Update": func(t *testing.T, kv *kvstore.DB) (seen kvstore.Item) {
			_, err := kv.Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
				seen = it
				return nil, errDeclined
			})
			require.ErrorIs(t, err, errDeclined)
			return seen
		},
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
				expiry := beginWithSiblings(t, c)
				time.Sleep(time.Until(expiry) - 18*time.Millisecond)
				var seen kvstore.Item
				meanwhile(func() { seen = call(t, db(c, 0)) }, 12*time.Millisecond, func() {
					acknowledged := plainRecord(c, 1, 0, "new")
					together(3, func(i int) { copyTo(t, c, i, "key", acknowledged) })
					require.Less(t, time.Now(), expiry)
				})
				require.Contains(t, []string{"shown", "new"}, string(seen.Value))
			})
		})
		t.Run(name+" without a put", func(t *testing.T) {
			sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
				time.Sleep(time.Until(beginWithSiblings(t, c)) - 18*time.Millisecond)
				require.Equal(t, "hidden", string(call(t, db(c, 0)).Value))
			})
		})
	}
}

// TestSimGetEndsWhileSiblingsKeepExpiring: two siblings expire in each round trip, and a Get does not wait for the last one.
func TestSimGetEndsWhileSiblingsKeepExpiring(t *testing.T) {
	sim.RunWhenReady(t, &farApart, func(t *testing.T, c *kvtest.Cluster) {
		kv, first := db(c, 0), time.Now().Add(10*time.Second)
		for i := range 40 {
			expiry := kvstore.ExpiresAt(first.Add(time.Duration(i) * 10 * time.Millisecond))
			put(t, kv, "key", fmt.Sprint(i), kvstore.Replaces(kvstore.Version{}), expiry, kvstore.All)
		}
		time.Sleep(time.Until(first))
		get(t, kv, "key", "39")
		require.Less(t, time.Since(first), 150*time.Millisecond)
	})
}

// beginWithSiblings gives "key" the sibling "hidden" and the newer one "shown", and returns when that expires.
func beginWithSiblings(t *testing.T, c *kvtest.Cluster) (expiry time.Time) {
	beginWith(t, c, "hidden")
	expiry = time.Now().Add(2 * time.Second).Truncate(time.Millisecond)
	put(t, db(c, 0), "key", "shown", kvstore.Replaces(kvstore.Version{}), kvstore.ExpiresAt(expiry), kvstore.All)
	return expiry
}
