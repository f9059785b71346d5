package hints_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimYield: while hints, or an exchange, fill the log of a node with a slow disk,
// clients' writes to it take a fraction of the time that they take without the throttle,
// and the node catches up all the same.
func TestSimYield(t *testing.T) {
	effort.SkipInQuickRun(t)
	const bandwidth = 4 << 20 // of the log, bytes a second
	for _, how := range []string{"hints", "exchange"} {
		t.Run(how, func(t *testing.T) {
			if how == "exchange" {
				sim.DisableRule(t, defences.HintUntilHeld)
			}
			sim.DisableRule(t, defences.HorizonRounds)
			run := func(yield bool) (mean, caught time.Duration) {
				if !yield {
					sim.DisableRule(t, defences.RepairYields)
				}
				o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
					o.MemoryBytes = 64 << 20
					o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
						if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".log") {
							time.Sleep(time.Duration(op.Len) * time.Second / bandwidth)
						}
						return nil
					})
				}}
				sim.Run(t, 1, o, func(c *kvtest.Cluster) { mean, caught = catchUp(c) })
				return mean, caught
			}
			quick, caught := run(true)
			slow, before := run(false)
			t.Logf("writes take %v while the node catches up in %v; without the throttle %v and %v", quick, caught, slow, before)
			require.Less(t, quick, slow/2)
		})
	}
}

// catchUp has a node miss 6 MB, and gives how long writes take on average while it
// gets them, and how long that takes.
func catchUp(c *kvtest.Cluster) (mean, caught time.Duration) {
	sim.AwaitMembers(c, 3)
	c.Settle()
	c.Crash(2)
	time.Sleep(20 * time.Second)
	var b kvstore.Batch
	for i := range 6_000 {
		b.Put(fmt.Sprint("key", i), make([]byte, 1000))
		if b.Len() == 500 {
			require.NoError(c.T, c.Node(0).DB().Apply(ctx, &b))
			b.Reset()
		}
	}
	c.Restart(2)
	c.Settle()
	for c.Node(2).DB().Metrics().Engine.LogBytes < 256<<10 { // it begins
		time.Sleep(10*time.Millisecond + 37)
	}
	start := c.Now()
	writes := 0
	for writes%50 != 0 || len(sim.LocalRecords(c, 2)) < 6_000+writes {
		begun := c.Now()
		_, err := c.Node(writes%2).DB().Put(ctx, fmt.Sprint("more", writes), []byte("v"), kvstore.All)
		require.NoError(c.T, err)
		mean += c.Now() - begun
		writes++
		time.Sleep(5 * time.Millisecond)
		require.Less(c.T, c.Now()-start, 5*time.Minute)
	}
	return mean / time.Duration(writes), c.Now() - start
}

// TestSimYieldLongRests: where a node under strain rests for longer than a conversation
// waits, since records are large or others wait for the same rate, exchanges with it come
// through nonetheless, and keep to the rate.
func TestSimYieldLongRests(t *testing.T) {
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds)
	const records, rate, burst = 12, 64 << 10, 1 << 20
	for _, tt := range []struct {
		name       string
		asker      int // node 1 is the one under strain
		size, owed int
	}{
		{"it is sent large records", 0, 2 << 20, 0},
		{"it asks for large records", 1, 2 << 20, 0},
		{"it asks while others wait", 1, 1000, 3 << 20},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 2)
				c.Settle()
				now := time.Now()
				for node := range 2 { // each lacks half of them
					require.NoError(c.T, probe.FillEngine(c.Node(node).DB(), now, records, tt.size, func(i int, stamp uint64) uint64 {
						if i%2 != node {
							return 0
						}
						return stamp
					}))
				}
				defer strain(c, 1)()
				probe.ChargeBackgroundThrottle(c.Node(1).DB(), tt.owed)
				start := c.Now()
				sum := sim.Repair(c, tt.asker)
				require.Equal(c.T, records/2, sum.Sent)
				require.Equal(c.T, records/2, sum.Received)
				took := c.Now() - start
				paid := time.Duration(tt.owed+records/2*tt.size-burst) * time.Second / rate
				c.T.Logf("%v, at the rate %v", took, paid)
				require.InDelta(c.T, paid, took, float64(2*time.Second))
			})
		})
	}
}

// TestSimYieldPieces: what a node under strain lacks comes to it in pieces, none of which
// takes much longer than MaxRequest, however slow it takes them.
func TestSimYieldPieces(t *testing.T) {
	sim.DisableRule(t, defences.HorizonRounds)
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.Run(t, 1, &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		require.NoError(c.T, probe.FillEngine(c.Node(0).DB(), time.Now(), 200, 100<<10, func(_ int, stamp uint64) uint64 { return stamp }))
		defer strain(c, 1)()
		last, sent := c.Now(), 0
		for p, err := range c.Node(0).DB().Repair(ctx) {
			require.NoError(c.T, err)
			require.Less(c.T, c.Now()-last, 15*time.Second)
			last, sent = c.Now(), sent+p.Sent
		}
		require.Equal(c.T, 200, sent)
	})
}

// strain has clients' writes to a node take a minute each, as it sees them, until stop.
func strain(c *kvtest.Cluster, node int) (stop func()) {
	var strain sync.WaitGroup
	var over atomic.Bool
	strain.Go(func() {
		for !over.Load() {
			probe.ReportWriteLatency(c.Node(node).DB(), time.Minute)
			time.Sleep(50 * time.Millisecond)
		}
	})
	time.Sleep(5 * time.Second)
	return func() { over.Store(true); strain.Wait() }
}
