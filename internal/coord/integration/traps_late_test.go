//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// This file contains the scenarios in which a plain write arrives after a Paxos ballot has written a newer causal
// record.

// putTooLateForCounter delivers a put to all owners after a counter change that has a higher timestamp. The put's
// coordinator would retry with a new timestamp, so this attempt must stay invisible, whatever happens to the
// counter meanwhile.
func putTooLateForCounter(t *testing.T, c *kvtest.Cluster) (err error) {
	kv := db(c, 0)
	for name, meanwhile := range map[string]func(key string) (want int64){
		"nothing": func(string) int64 { return 2 },
		"a no-op": func(key string) int64 {
			promise(t, c, key, 0, 1, 2)
			_, _ = kv.Get(ctx, key, kvstore.Strong)
			return 2
		},
		"an addition": func(key string) int64 {
			_ = kv.Counter(key).Add(ctx, 1)
			return 3
		},
		"its expiry": func(string) int64 {
			time.Sleep(5 * time.Second)
			return 0
		},
		"a causal delete behind the horizon": func(key string) int64 {
			time.Sleep(2 * time.Minute)
			_ = kv.Delete(ctx, key, kvstore.Replaces(kvstore.Version{}))
			return 0
		},
	} {
		require.NoError(t, kv.Counter(name).Add(ctx, 1, kvstore.TTL(5*time.Second)))
		time.Sleep(time.Millisecond)
		late := plainRecord(c, 1, 0, "late")
		time.Sleep(time.Millisecond)
		require.NoError(t, kv.Counter(name).Add(ctx, 1, kvstore.All))
		for node := range 3 {
			copyTo(t, c, node, name, late)
		}
		want := meanwhile(name)
		got, unread := kv.Counter(name).Value(ctx)
		it, _ := kv.Get(ctx, name)
		if got != want || unread != nil || len(it.Siblings()) > 0 {
			err = errors.Join(err, fmt.Errorf("after %s the count is %d (%v), and the item %v", name, got, unread, it))
		}
	}
	return err
}

// putsBesideBusyCounter runs Updates that keep turning a key into a counter, while a writer keeps overwriting the
// key with numbers. Each number must be seen by at most one successful Update.
func putsBesideBusyCounter(t *testing.T, c *kvtest.Cluster) error {
	require.NoError(t, db(c, 0).Counter("model").Add(ctx, 1))
	counter, err := db(c, 0).Get(ctx, "model")
	require.NoError(t, err)
	var mu sync.Mutex
	taken := map[int]int{}
	var done atomic.Bool
	together(4, func(i int) {
		for n := 0; i == 3 && n < 100; n++ {
			_, _ = db(c, n).Put(ctx, "key", []byte(strconv.Itoa(n))) // It may end with an unknown outcome.
			time.Sleep(5 * time.Millisecond)
		}
		if i == 3 {
			done.Store(true)
		}
		for !done.Load() {
			var seen []string
			_, err := db(c, i).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
				seen = sim.SiblingValues(it)
				return counter.Value, nil
			})
			mu.Lock()
			for _, value := range seen {
				if n, notNumber := strconv.Atoi(value); err == nil && notNumber == nil {
					taken[n]++
				}
			}
			mu.Unlock()
		}
	})
	require.Greater(t, len(taken), 50)
	for n, times := range taken {
		if times > 1 {
			return fmt.Errorf("the put of %d was taken %d times", n, times)
		}
	}
	return nil
}
