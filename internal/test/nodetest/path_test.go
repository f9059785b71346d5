//go:build system || invariants

package nodetest

import (
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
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
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/lsm/vfs"
)

// counters sums what the nodes did.
func counters(dbs []*kvstore.DB) (socketWrites, systemCalls uint64) {
	for _, db := range dbs {
		m := db.Metrics()
		socketWrites += m.Transport.Writes
		// Each commit group is written, and then checks that the log has a name.
		systemCalls += m.Transport.Writes + m.Transport.Reads + 2*m.Engine.Groups + m.Engine.Syncs
	}
	return socketWrites, systemCalls
}

// each runs op n times in all from 64 callers spread over the nodes.
func each(t testing.TB, dbs []*kvstore.DB, n int, op func(db *kvstore.DB, i int) error) {
	t.Helper()
	runFromCallers(t, dbs, 64, n, op)
}

// runFromCallers is like each, with the given number of callers.
func runFromCallers(t testing.TB, dbs []*kvstore.DB, callers, n int, op func(db *kvstore.DB, i int) error) {
	t.Helper()
	var next atomic.Int64
	var wg sync.WaitGroup
	for caller := range callers {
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

// A cost depends on how much is batched and on how far the pools have grown, so the best of a few runs counts.
const (
	maxRuns     = 6
	callsPerRun = 3000
)

// checkSystemCalls bounds the socket writes of op, and all its system calls for data (network and log).
func checkSystemCalls(t *testing.T, dbs []*kvstore.DB, op func(*kvstore.DB, int) error, maxWrites, maxCalls float64) {
	writes := math.Inf(1)
	calls := math.Inf(1)
	for run := 0; run < maxRuns && (writes >= maxWrites || calls >= maxCalls); run++ {
		writesBefore, callsBefore := counters(dbs)
		each(t, dbs, callsPerRun, op)
		writesAfter, callsAfter := counters(dbs)
		writes = min(writes, float64(writesAfter-writesBefore)/callsPerRun)
		calls = min(calls, float64(callsAfter-callsBefore)/callsPerRun)
	}
	t.Logf("%.2f socket writes, %.2f system calls", writes, calls)
	assert.Less(t, writes, maxWrites, "socket writes")
	assert.Less(t, calls, maxCalls, "system calls")
}

// checkAllocs bounds the allocations of op. It needs runs of its own, because profiling makes batches smaller.
func checkAllocs(t *testing.T, dbs []*kvstore.DB, op func(*kvstore.DB, int) error, maxAllocs float64) {
	counter := newAllocCounter()
	defer counter.close()
	allocs := math.Inf(1)
	for run := 0; run < maxRuns && allocs >= maxAllocs; run++ {
		// On a slow machine, 64 callers delay each other until their calls are reported as slow. The profile misses
		// the smallest allocations of those reports, so every second run has fewer callers.
		callers := 64
		if run%2 == 1 {
			callers = 16
		}
		runCalls := func() { runFromCallers(t, dbs, callers, callsPerRun, op) }
		// Profiling also slows calls down, so it is used only if the count that includes background work is too high.
		total := countAllAllocs(runCalls)
		if float64(total)/callsPerRun >= maxAllocs {
			total = counter.count(runCalls)
		}
		allocs = min(allocs, float64(total)/callsPerRun)
	}
	t.Logf("%.2f allocations", allocs)
	assert.Less(t, allocs, maxAllocs, "allocations")
}

// quiet reduces the messages and syncs of background work.
func quiet(o *kvstore.Options) {
	o.GossipInterval = time.Second
	o.Partitions = 64
}

// slowSyncs is like quiet, and adds a delay to each sync of the write-ahead log. On a slow or busy CPU, the log stops
// yielding to writers, and puts share a sync only if they arrive during the previous one. Without the delay, the number
// of syncs would then depend on the speed of the disk.
func slowSyncs(o *kvstore.Options) {
	quiet(o)
	o.FS = vfs.Faulty(vfs.OS, func(op vfs.Op) error {
		if op.Kind == vfs.OpSyncData {
			time.Sleep(2 * time.Millisecond)
		}
		return nil
	})
}

// skipInPlainRun keeps a test whose counts depend on the machine from failing a user's "go test ./...".
func skipInPlainRun(t *testing.T) {
	t.Helper()
	effort.SkipInQuickRun(t)
	if invariants.Enabled && !effort.Race { // Under the race detector the tests check no limits.
		t.Skip("the checks of invariants allocate; runs without that tag, as in 'bash .ci/run costs'")
	}
}

// TestPathCost bounds what one call costs three nodes together.
func TestPathCost(t *testing.T) {
	skipInPlainRun(t)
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
	async := func(o *kvstore.Options) {
		quiet(o)
		o.Sync = kvstore.SyncEvery(time.Second)
	}
	unchecked := math.Inf(1)
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // Two collections in a row empty the pools.
	for _, c := range []struct {
		name                  string
		configure             func(*kvstore.Options)
		op                    func(*kvstore.DB, int) error
		writes, calls, allocs float64
	}{
		// A synced put needs two cases. Its system calls are stable only with slowSyncs, whose file system allocates.
		{"synced put", quiet, put, 0.4, unchecked, 0.5},
		{"synced put with slow syncs", slowSyncs, put, 0.4, 1.1, unchecked},
		{"unsynced put", async, put, 0.35, 0.8, 0.5},
		{"get at Quorum", quiet, get(kvstore.Quorum), 0.18, 0.36, 1.5},
		{"get at One", quiet, get(kvstore.One), 0.02, 0.04, 1.5},
	} {
		t.Run(c.name, func(t *testing.T) {
			// A new cluster is usually measured before its first anti-entropy round and its first flush.
			dbs := launch.OpenThreeNodes(t, c.configure)
			each(t, dbs, len(keys), func(db *kvstore.DB, i int) error {
				_, err := db.Put(ctx, keys[i%len(keys)], value, kvstore.All)
				return err
			})
			each(t, dbs, callsPerRun, c.op) // the pools fill
			if effort.Race {                // goroutines run in another rhythm, and pools drop what they hold
				return
			}
			checkSystemCalls(t, dbs, c.op, c.writes, c.calls)
			checkAllocs(t, dbs, c.op, c.allocs)
		})
	}
	t.Run("get in an HTTP handler", func(t *testing.T) {
		dbs := launch.OpenThreeNodes(t, quiet)
		each(t, dbs, len(keys), put)
		checkWritesInHandlers(t, dbs, get(kvstore.Quorum), 0.45)
	})
}

// checkWritesInHandlers bounds the socket writes of op when net/http handlers call it on the first node. The network
// poller wakes those callers, whereas replies wake the callers in a loop.
func checkWritesInHandlers(t *testing.T, dbs []*kvstore.DB, op func(*kvstore.DB, int) error, maxWrites float64) {
	const callers, calls = 24, 1000
	var served atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		assert.NoError(t, op(dbs[0], int(served.Add(1))))
	}))
	defer server.Close()
	server.Client().Transport.(*http.Transport).MaxIdleConnsPerHost = callers
	request := func(*kvstore.DB, int) error {
		response, err := server.Client().Get(server.URL)
		if err != nil {
			return err
		}
		return response.Body.Close()
	}
	runFromCallers(t, dbs, callers, calls, request) // The connections open.
	if effort.Race {
		return
	}
	// On a loaded machine, a node stops yielding for up to 10 s at a time. The runs must outlast several such pauses.
	deadline := time.Now().Add(time.Minute)
	writes := math.Inf(1)
	for writes >= maxWrites && time.Now().Before(deadline) {
		before, _ := counters(dbs)
		runFromCallers(t, dbs, callers, calls, request)
		after, _ := counters(dbs)
		writes = min(writes, float64(after-before)/calls)
	}
	t.Logf("%.2f socket writes", writes)
	assert.Less(t, writes, maxWrites, "socket writes")
}

// TestHintCost bounds the allocations of a put that leaves a hint.
func TestHintCost(t *testing.T) {
	skipInPlainRun(t)
	if effort.Race {
		t.Skip("pools drop what they hold")
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	dbs := launch.OpenThreeNodes(t, quiet)
	require.NoError(t, dbs[2].Close())
	value := make([]byte, 100)
	var keys atomic.Uint64
	put := func(db *kvstore.DB, _ int) error {
		_, err := db.Put(ctx, strconv.FormatUint(keys.Add(1), 10), value, kvstore.Quorum)
		return err
	}
	each(t, dbs[:2], callsPerRun, put) // the pools fill
	checkAllocs(t, dbs[:2], put, 10)
}

func BenchmarkPutQuorum(b *testing.B) {
	dbs := launch.OpenThreeNodes(b, nil)
	value := make([]byte, 100)
	b.ReportAllocs()
	b.ResetTimer()
	each(b, dbs, b.N, func(db *kvstore.DB, i int) error {
		_, err := db.Put(ctx, fmt.Sprintf("key-%012d", i%100_000), value, kvstore.Quorum)
		return err
	})
}

func BenchmarkGetQuorum(b *testing.B) {
	dbs := launch.OpenThreeNodes(b, nil)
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
