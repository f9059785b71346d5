package client_test

import (
	"bytes"
	"fmt"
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
