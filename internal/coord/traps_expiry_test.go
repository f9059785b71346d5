package coord_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// This file has the traps around a value that has just expired.

// refusalBesideAWrite: a condition is refused for an expired value, and an Update follows in the same round. The version
// in the refusal must not be that of the Update's value, which its caller has never seen.
func refusalBesideAWrite(t *testing.T, c *kvtest.Cluster) error {
	kv, key := db(c, 0), sim.KeyOf(db(c, 0), "n1", "n2", "n3") // Without a copy the node refuses nothing by a read.
	old := put(t, kv, key, "old", kvstore.TTL(time.Second))
	time.Sleep(2 * time.Second)
	var shown kvstore.Item
	together(3, func(i int) {
		time.Sleep(time.Duration(i) * 20 * time.Millisecond)
		switch i {
		case 0: // This call keeps the other two in the line, and then leaves without having sent anything.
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
		sim.Settled(t, &kvtest.Options{Nodes: nodes}, func(t *testing.T, c *kvtest.Cluster) {
			kv := db(c, 0)
			put(t, kv, "key", "value", kvstore.TTL(50*time.Millisecond), kvstore.IfAbsent)
			for i := range nodes {
				c.SlowDisk(i, time.Second)
			}
			var meanwhile error
			together(2, func(i int) {
				if i == 0 {
					require.NoError(t, kv.Touch(ctx, "key", time.Hour))
					return
				}
				time.Sleep(700 * time.Millisecond)
				_, meanwhile = kv.Get(ctx, "key")
			})
			require.NoError(t, meanwhile)
			get(t, kv, "key", "value")
		})
	}
}

// TestSimReadsOfExpiredValuesWriteNothing: a read takes no ballot if no call can find the value again, or if the
// read or the put has a low level.
func TestSimReadsOfExpiredValuesWriteNothing(t *testing.T) {
	ttl := kvstore.TTL(time.Second)
	sim.Settled(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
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
	sim.Settled(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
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
	sim.Settled(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "first", "so that there is data", kvstore.All)
		c.Partition([]int{2})
		time.Sleep(15 * time.Second) // until node 2 coordinates its changes itself
		put(t, db(c, 2), "key", "far", blind, kvstore.One)
		require.NoError(t, db(c, 2).Counter("count").Add(ctx, 5, kvstore.One))
		time.Sleep(time.Second)
		put(t, db(c, 0), "key", "near", blind, ttl)
		require.NoError(t, db(c, 0).Counter("count").Add(ctx, 1, ttl))
		time.Sleep(1100 * time.Millisecond)
		absent(t, db(c, 0), "key")
		absent(t, db(c, 0), "count")
		c.Heal()
		time.Sleep(time.Minute)
		get(t, db(c, 0), "key", "far")
		require.EqualValues(t, 5, sim.Count(t, db(c, 0).Counter("count")))
	})
}
