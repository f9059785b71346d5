package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// TestLargeValuesOutlastTheirBuffers uses sockets, because only they recycle the buffers of frames.
func TestLargeValuesOutlastTheirBuffers(t *testing.T) {
	db := open(t, kvstore.Options{})
	cl := dial(t, db.Addr(), nil)
	var callers sync.WaitGroup
	defer callers.Wait()
	for i, size := range []int{70_000, 100_000, 900_000, 1 << 20} {
		g := kvstore.Group(fmt.Sprint(i))
		value := bytes.Repeat([]byte{byte(i + 1)}, size)
		require.NoError(t, errOf(cl.Put(ctx, g.Key("k"), value)))
		callers.Go(func() {
			var kept []kvstore.Item
			for _, kv := range []kvstore.KV{cl, db, cl, cl} {
				it, err := kv.Get(ctx, g.Key("k"), kvstore.Strong)
				assert.NoError(t, err)
				kept = append(kept, it)
				for it, err := range kv.Scan(ctx, g) {
					assert.NoError(t, err)
					kept = append(kept, it)
				}
			}
			for _, it := range kept {
				assert.True(t, bytes.Equal(value, it.Value))
			}
		})
	}
}

// Replies pass through several pools, by size. No buffer may end up in two of them.
func TestRepliesOfMixedSizesKeepTheirBytes(t *testing.T) {
	db := open(t, kvstore.Options{})
	var values [][]byte
	for size := 1000; size < 200_000; size += size / 3 {
		value := bytes.Repeat([]byte{byte(len(values) + 1)}, size)
		require.NoError(t, errOf(db.Put(ctx, fmt.Sprint(len(values)), value)))
		values = append(values, value)
	}
	var callers sync.WaitGroup
	defer callers.Wait()
	for caller := range 16 {
		cl := dial(t, db.Addr(), nil)
		random := rand.New(rand.NewPCG(uint64(caller), 0))
		callers.Go(func() {
			for range 300 {
				i := random.IntN(len(values))
				it, err := cl.Get(ctx, fmt.Sprint(i))
				if !assert.NoError(t, err) || !assert.True(t, bytes.Equal(values[i], it.Value), "value %d", i) {
					return
				}
			}
		})
	}
}

func TestLargePutsReuseTheirRequestBuffer(t *testing.T) {
	db := open(t, kvstore.Options{})
	cl := dial(t, db.Addr(), nil)
	value := make([]byte, 30_000)
	// The minimum is taken, because a collection empties a sync.Pool, and the race detector drops items at random.
	bytesPerPut := func(kv kvstore.KV) int {
		least := math.MaxInt
		for range 200 {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, err := kv.Put(ctx, "key", value)
			runtime.ReadMemStats(&after)
			require.NoError(t, err)
			least = min(least, int(after.TotalAlloc-before.TotalAlloc))
		}
		return least
	}
	// The node copies the value of a client's request once. A new request buffer would be a second copy.
	extra := bytesPerPut(cl) - bytesPerPut(db)
	require.Less(t, extra, 2*len(value))
}

// A cancelled put may still be queued when the next one reuses its request buffer.
func TestCancelledPutsKeepTheirBytes(t *testing.T) {
	db := open(t, kvstore.Options{})
	cl := dial(t, db.Addr(), nil)
	const callers, putsPerCaller = 8, 30
	valueOf := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 10_000+100*i) }
	var acknowledged [callers * putsPerCaller]bool
	var running sync.WaitGroup
	for caller := range callers {
		running.Go(func() {
			for i := caller * putsPerCaller; i < (caller+1)*putsPerCaller; i++ {
				value := valueOf(i)
				ctx, cancel := context.WithCancel(ctx)
				if i%2 == 0 {
					running.Go(cancel)
				}
				_, err := cl.Put(ctx, key(i), value)
				cancel()
				acknowledged[i] = err == nil
				if i%2 != 0 {
					assert.NoError(t, err)
				}
			}
		})
	}
	running.Wait()
	for i, isAcknowledged := range acknowledged {
		it, err := db.Get(ctx, key(i))
		if !isAcknowledged && errors.Is(err, kvstore.ErrNotFound) {
			continue
		}
		require.NoError(t, err)
		require.True(t, bytes.Equal(valueOf(i), it.Value), "value %d", i)
	}
}
