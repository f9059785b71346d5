//go:build system || invariants

package everyday

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

const (
	ms = time.Millisecond

	// owners is the number of nodes that store data, and of the instances of the service.
	owners = 3
	// clockSpread is the difference between the fastest clock and the slowest.
	clockSpread = 50 * ms
	// podMemoryBytes is the default of Options.MemoryBytes in a pod with the recommended 1 GiB.
	podMemoryBytes = 256 << 20
	// warmUp lets a new cluster raise its first horizon, as one in production has long done.
	warmUp = time.Minute
	// probeInterval is how long a platform takes to start a process, and to notice that it is ready.
	probeInterval = 500 * ms
)

func TestMain(m *testing.M) { sim.Main(m) }

// A variant is one of the ways in which every pattern runs.
type variant struct {
	name      string
	useClient bool
	scale     int // multiplies the callers, the keys and the surrounding data
	// partitions is Options.Partitions. Only one variant has the default, which costs a CPU-second in each run.
	partitions int
}

// A workload is the code of a service. Only serve is required.
type workload struct {
	// boot runs whenever an instance starts, before that instance gets requests.
	boot func(*instance)
	// serve handles one request. An error fails the test.
	serve func(*request) error
	// event runs beside the steady traffic.
	event func()
	// verify checks the store after the steady traffic. It precedes the deploy, since a restart could hide a leak.
	verify func()
}

// A world is a healthy cluster and the service that uses it, for one run of a pattern.
type world struct {
	variant
	parameters
	pattern  pattern
	workload workload
	cluster  *kvtest.Cluster
	ctx      context.Context

	opened   []*kvstore.DB // includes closed nodes, whose metrics still count
	messages atomic.Int64  // between nodes
	disks    diskTraffic
	rounds   int          // of requests, so far
	inFlight atomic.Int64 // requests

	mu struct {
		sync.Mutex
		serving       []*instance     // oldest first
		latencies     []time.Duration // of the requests of this phase
		failures      int             // in this phase
		hastyFailures int             // the failures of requests with the shorter timeout
		firstError    error
	}
}

// An instance is one process of the service.
type instance struct {
	index      int
	db         kvstore.Store   // its embedded node or its client
	running    context.Context // ends when the instance stops
	cancel     context.CancelFunc
	requests   sync.WaitGroup
	background sync.WaitGroup // goroutines that end with running
}

// clusterOptions returns the recommended set-up without an archive, and with one spare node for a standby.
// Further spares join as owners.
func (w *world) clusterOptions() *kvtest.Options {
	return &kvtest.Options{
		Nodes: owners, Spares: 1 + w.joiners, MinSync: minSync, MaxSync: w.maxSync, Stall: time.Minute,
		// kvtest asks for the distance once for each message between nodes.
		Distance: func(_, _ int) time.Duration {
			w.messages.Add(1)
			return 0
		},
		Configure: func(_ int, o *kvstore.Options) {
			o.Seeds = []string{"n0:1", "n1:1", "n2:1"}
			o.Expect = owners
			if w.joiners == 0 {
				o.Owners = owners
				o.Persistent = true
			}
			o.MoveBytesPerSecond = w.moveBytesPerSecond
			o.Read = w.read
			o.Write = w.write
			o.Partitions = w.partitions
			o.MemoryBytes = cmp.Or(w.pattern.memoryBytes, podMemoryBytes)
			o.FS = vfs.Faulty(o.FS, newVolume(o.Seed).delay)
			if w.volumeBytesPerSecond > 0 {
				o.FS = vfs.Faulty(o.FS, newThroughputLimit(w.volumeBytesPerSecond).delay)
			}
			o.FS = vfs.Faulty(o.FS, w.disks.count)
		},
	}
}

// start forms the cluster, stores the initial data in tables, and starts the service.
func (w *world) start(c *kvtest.Cluster) {
	w.cluster = c
	w.ctx = c.T.Context()
	for i, rank := range rand.New(rand.NewPCG(c.Seed, 0)).Perm(owners) {
		c.Skew(i, clockSpread*time.Duration(rank)/(owners-1))
		w.opened = append(w.opened, c.Node(i).DB())
	}
	c.Settle()
	w.fill(prefixed("other/"), 200*w.scale, 200)
	w.workload = w.pattern.setUp(w)
	sim.Flush(c, 0, 1, 2)
	time.Sleep(warmUp)
	for i := range owners {
		w.startInstance(i)
	}
}

func (w *world) stop() {
	for len(w.mu.serving) > 0 {
		w.stopOldestInstance()
	}
}

func (w *world) startInstance(i int) {
	in := &instance{index: i, db: w.cluster.Node(i).DB()}
	if w.useClient {
		in.db = w.cluster.Client(&client.Options{Read: w.read, Write: w.write}, 0, 1, 2)
	}
	in.running, in.cancel = context.WithCancel(w.ctx)
	if w.workload.boot != nil {
		w.workload.boot(in)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.serving = append(w.mu.serving, in)
}

// stopOldestInstance takes an instance out of the load balancer, and lets it finish its requests.
func (w *world) stopOldestInstance() {
	w.mu.Lock()
	in := w.mu.serving[0]
	w.mu.serving = slices.Delete(w.mu.serving, 0, 1)
	w.mu.Unlock()
	in.requests.Wait()
	in.cancel()
	in.background.Wait()
}

// deploy restarts the owners one at a time. An instance restarts with its embedded node, but clients keep running.
func (w *world) deploy() {
	c := w.cluster
	for i := range owners {
		if !w.useClient {
			w.stopOldestInstance()
		}
		require.NoError(c.T, c.Node(i).DB().Shutdown(w.ctx))
		c.Stop(i)
		time.Sleep(probeInterval)
		c.Restart(i)
		w.opened = append(w.opened, c.Node(i).DB())
		c.Ready()
		if !w.useClient {
			w.startInstance(i)
		}
		time.Sleep(probeInterval)
	}
}

// db returns the node or client of a running instance, for work beside the requests.
func (w *world) db() kvstore.Store {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.serving[0].db
}

// fill stores n incompressible values under the keys for the names "0", "1" and so on.
func (w *world) fill(key func(name string) string, n, valueBytes int, opts ...kvstore.PutOption) {
	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, valueBytes)
	var batch kvstore.Batch
	for i := range n {
		_, _ = random.Read(value) // It never fails.
		batch.Put(key(strconv.Itoa(i)), value, opts...)
		if batch.Len() == 500 || batch.Len()*valueBytes >= 500_000 || i == n-1 {
			w.applyWithRetry(&batch)
			batch.Reset()
		}
	}
}

// applyWithRetry repeats a failed batch once. A fill has no pauses, so one slow flush can overload a node with little
// memory.
func (w *world) applyWithRetry(batch *kvstore.Batch) {
	db := w.cluster.Node(0).DB()
	if err := db.Apply(w.ctx, batch); err != nil {
		require.ErrorContains(w.cluster.T, err, kvstore.ErrOverloaded.Error())
		time.Sleep(time.Second)
		require.NoError(w.cluster.T, db.Apply(w.ctx, batch))
	}
}

func prefixed(prefix string) func(name string) string {
	return func(name string) string { return prefix + name }
}

// countKeys returns the number of keys in a group.
func (w *world) countKeys(group kvstore.Group) (n int) {
	for _, err := range w.db().Scan(w.ctx, group) {
		w.noteError(err)
		n++
	}
	return n
}

// tableBytes returns the size of the tables at the owner that has most.
func (w *world) tableBytes() (largest int) {
	for i := range owners {
		largest = max(largest, int(w.cluster.Node(i).DB().Metrics().Engine.TableBytes))
	}
	return largest
}

// awaitAtMost fails the test unless a quantity falls to the limit within the timeout.
func (w *world) awaitAtMost(what string, quantity func() int, limit int, timeout time.Duration) {
	began := time.Now()
	for n := quantity(); n > limit; n = quantity() {
		if time.Since(began) >= timeout {
			w.noteError(fmt.Errorf("%s: %d after %v, want at most %d", what, n, timeout, limit))
			return
		}
		time.Sleep(timeout / 50)
	}
	w.cluster.T.Logf("%s: at most %d after %v", what, limit, time.Since(began).Round(100*ms))
}
