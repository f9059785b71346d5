package client_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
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
