package nodetest

import (
	"fmt"
	"math"
	"runtime"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// counters sums what the nodes did.
func counters(dbs []*kvstore.DB) (socketWrites, systemCalls uint64) {
	for _, db := range dbs {
		m := db.Metrics()
		socketWrites += m.Transport.Writes
		systemCalls += m.Transport.Writes + m.Transport.Reads + m.Engine.Groups + m.Engine.Syncs
	}
	return socketWrites, systemCalls
}

// each runs op n times in all from 64 callers spread over the nodes.
func each(t testing.TB, dbs []*kvstore.DB, n int, op func(db *kvstore.DB, i int) error) {
	t.Helper()
	var next atomic.Int64
	var wg sync.WaitGroup
	for caller := range 64 {
		wg.Go(func() {
			for i := int(next.Add(1)); i <= n; i = int(next.Add(1)) {
				if err := op(dbs[caller%len(dbs)], i); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}

// pathCost gives what op costs in the best of some runs: an exchange may fall into one.
func pathCost(t *testing.T, dbs []*kvstore.DB, op func(*kvstore.DB, int) error) (writes, calls, allocs float64) {
	const runs, n = 6, 3000
	writes, calls, allocs = math.Inf(1), math.Inf(1), math.Inf(1)
	for range runs {
		var before, after runtime.MemStats
		writes0, calls0 := counters(dbs)
		runtime.ReadMemStats(&before)
		each(t, dbs, n, op)
		runtime.ReadMemStats(&after)
		writes1, calls1 := counters(dbs)
		writes, calls = min(writes, float64(writes1-writes0)/n), min(calls, float64(calls1-calls0)/n)
		allocs = min(allocs, float64(after.Mallocs-before.Mallocs)/n)
	}
	return writes, calls, allocs
}

// TestPathCost bounds what one call costs three nodes together: socket writes, system calls for
// data (network and log), and allocations. These depend on how much is batched. The allocations also
// include those of background work, which grow with the time that the calls take.
func TestPathCost(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2)) // with a core for each caller there is nothing to batch
	value, keys := make([]byte, 100), make([]string, 1000)
	for i := range keys {
		keys[i] = fmt.Sprintf("key-%012d", i)
	}
	put := func(db *kvstore.DB, i int) error {
		_, err := db.Put(ctx, keys[i%len(keys)], value, kvstore.Quorum)
		return err
	}
	get := func(level kvstore.GetOption) func(*kvstore.DB, int) error {
		return func(db *kvstore.DB, i int) error {
			_, err := db.Get(ctx, keys[i%len(keys)], level)
			return err
		}
	}
	synced := launch.OpenThree(t, func(o *kvstore.Options) { o.GossipInterval = time.Second }) // which allocates, too
	lazy := launch.OpenThree(t, func(o *kvstore.Options) { o.GossipInterval, o.Sync = time.Second, kvstore.SyncEvery(time.Second) })
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection empties the pools
	const longestRuns = 3 * time.Second              // several times what the puts take on two idle cores
	var slow []string
	for _, c := range []struct {
		name                  string
		dbs                   []*kvstore.DB
		op                    func(*kvstore.DB, int) error
		writes, calls, allocs float64
	}{
		{"synced put", synced, put, 0.4, 1.1, 0.5},
		{"unsynced put", lazy, put, 0.35, 0.8, 0.5},
		{"get at Quorum", synced, get(kvstore.Quorum), 0.18, 0.36, 1.5},
		{"get at One", synced, get(kvstore.One), 0.02, 0.04, 1.5},
	} {
		each(t, c.dbs, 3000, c.op) // the pools fill
		if effort.Race {           // goroutines run in another rhythm, and pools drop what they hold
			continue
		}
		began := time.Now()
		writes, calls, allocs := pathCost(t, c.dbs, c.op)
		t.Logf("%s: %.2f socket writes, %.2f system calls, %.2f allocations", c.name, writes, calls, allocs)
		assert.Less(t, writes, c.writes, "socket writes of a %s", c.name)
		assert.Less(t, calls, c.calls, "system calls of a %s", c.name)
		if allocs >= c.allocs && time.Since(began) > longestRuns {
			slow = append(slow, c.name)
			continue
		}
		assert.Less(t, allocs, c.allocs, "allocations of a %s", c.name)
	}
	if len(slow) > 0 {
		t.Skipf("this machine is too slow, as an emulator is, to tell the allocations of %q from those of background work", slow)
	}
}

// TestHintCost bounds the allocations of a put that leaves a hint.
func TestHintCost(t *testing.T) {
	if effort.Race {
		t.Skip("pools drop what they hold")
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	dbs := launch.OpenThree(t, func(o *kvstore.Options) { o.GossipInterval = time.Second })
	require.NoError(t, dbs[2].Close())
	value := make([]byte, 100)
	var keys atomic.Uint64
	_, _, allocs := pathCost(t, dbs[:2], func(db *kvstore.DB, _ int) error {
		_, err := db.Put(ctx, strconv.FormatUint(keys.Add(1), 10), value, kvstore.Quorum)
		return err
	})
	t.Logf("%.2f allocations", allocs)
	require.Less(t, allocs, 10.0)
}

func BenchmarkPutQuorum(b *testing.B) {
	dbs := launch.OpenThree(b, nil)
	value := make([]byte, 100)
	b.ReportAllocs()
	b.ResetTimer()
	each(b, dbs, b.N, func(db *kvstore.DB, i int) error {
		_, err := db.Put(ctx, fmt.Sprintf("key-%012d", i%100_000), value, kvstore.Quorum)
		return err
	})
}

func BenchmarkGetQuorum(b *testing.B) {
	dbs := launch.OpenThree(b, nil)
	value := make([]byte, 100)
	each(b, dbs, 100_000, func(db *kvstore.DB, i int) error {
		_, err := db.Put(ctx, fmt.Sprintf("key-%012d", i%100_000), value, kvstore.All)
		return err
	})
	b.ReportAllocs()
	b.ResetTimer()
	each(b, dbs, b.N, func(db *kvstore.DB, i int) error {
		_, err := db.Get(ctx, fmt.Sprintf("key-%012d", i%100_000), kvstore.Quorum)
		return err
	})
}
