//go:build system || invariants

package nodetest

import (
	"bytes"
	"fmt"
	"math"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// allocatedBy gives the fewest bytes that the process allocates during one of some calls: an exchange may fall into others.
func allocatedBy(call func()) int {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection empties the pools
	least := math.MaxInt
	for range 12 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		call()
		runtime.ReadMemStats(&after)
		least = min(least, int(after.TotalAlloc-before.TotalAlloc))
	}
	return least
}

// TestReadsAllocateLittle bounds the bytes that three nodes together allocate for a read. Collecting them is the largest
// part of what many or large values cost.
func TestReadsAllocateLittle(t *testing.T) {
	if effort.Race {
		t.Skip("pools drop what they hold")
	}
	dbs := launch.OpenThreeNodes(t, func(o *kvstore.Options) { o.GossipInterval = time.Second })
	db := dbs[0]
	var b kvstore.Batch
	var keys []string
	for i := range 1000 {
		keys = append(keys, fmt.Sprintf("key-%012d", i))
		b.Put(keys[i], make([]byte, 100))
	}
	require.NoError(t, db.Apply(ctx, &b, kvstore.All))
	assert.Less(t, allocatedBy(func() {
		_, err := db.GetMany(ctx, keys[:100])
		require.NoError(t, err)
	}), 100*1500, "GetMany of 100")
	assert.Less(t, allocatedBy(func() {
		for _, err := range db.Scan(ctx) {
			if err != nil {
				t.Fatal(err)
			}
		}
	}), len(keys)*700, "a scan")

	large := bytes.Repeat([]byte("large"), 40_000)
	_, err := db.Put(ctx, "large", large, kvstore.All)
	require.NoError(t, err)
	var values [][]byte
	assert.Less(t, allocatedBy(func() {
		it, err := db.Get(ctx, "large")
		require.NoError(t, err)
		values = append(values, it.Value)
	}), len(large)*3/2, "a large value is copied once")
	for _, value := range values {
		require.True(t, bytes.Equal(large, value), "each is its caller's own")
		clear(value)
	}
}
