package owner_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// tenants is a cluster whose keys are in groups, and mostly not in memory. Writers change one further key of each group.
type tenants struct {
	*kvtest.Cluster
	// tableRead is how long each node takes to read a table.
	tableRead []atomic.Int64
	calls     sync.WaitGroup
}

const tenantKeys, tenantCount = 1500, 30

func tenantOf(i int) kvstore.Group { return kvstore.Group(fmt.Sprint("tenant", i%tenantCount)) }
func tenantKey(i int) string       { return tenantOf(i).Key(fmt.Sprint(i)) }

func runTenants(t *testing.T, name string, nodes int, scenario func(c *tenants)) {
	t.Run(name, func(t *testing.T) {
		c := &tenants{tableRead: make([]atomic.Int64, nodes)}
		options := &kvtest.Options{Nodes: nodes, MinDelay: 100 * time.Microsecond, MaxDelay: 300 * time.Microsecond,
			Configure: func(i int, o *kvstore.Options) {
				o.MemoryBytes = 2 << 20
				sim.DelayTableReads(o, &c.tableRead[i])
			}}
		sim.Run(t, 1, options, func(cluster *kvtest.Cluster) {
			c.Cluster = cluster
			c.Settle()
			random := rand.NewChaCha8([32]byte{})
			for i := 0; i < tenantKeys; i += 25 {
				var batch kvstore.Batch
				for j := range 25 {
					value := make([]byte, 2000)
					random.Read(value)
					batch.Put(tenantKey(i+j), value)
				}
				require.NoError(c.T, c.Node(0).DB().Apply(ctx, &batch, kvstore.All))
			}
			for i := range nodes {
				sim.Flush(cluster, i)
			}
			time.Sleep(untilQuiet)
			scenario(c)
		})
	})
}

// atRandom starts call about rate times a second, for the given time. Its argument is the number of a key.
func (c *tenants) atRandom(rate float64, length time.Duration, call func(i int)) {
	random := rand.New(rand.NewPCG(uint64(c.Now()), uint64(rate)))
	end := c.Now() + length
	c.calls.Go(func() {
		for rate > 0 && c.Now() < end {
			time.Sleep(time.Duration(random.ExpFloat64() / rate * float64(time.Second)))
			i := random.IntN(tenantKeys)
			c.calls.Go(func() { call(i) })
		}
	})
}

func (c *tenants) write(rate float64, length time.Duration) {
	c.atRandom(rate, length, func(i int) { c.Node(2).DB().Put(ctx, tenantOf(i).Key("seen"), nil) })
}

// timeReads returns the sorted latencies of random reads, once they and all other calls have ended.
func (c *tenants) timeReads(rate float64, length time.Duration, read func(i int) error) (latencies []time.Duration) {
	var mu sync.Mutex
	c.atRandom(rate, length, func(i int) {
		began := c.Now()
		if err := read(i); err != nil {
			c.T.Error(err)
		}
		mu.Lock()
		defer mu.Unlock()
		latencies = append(latencies, c.Now()-began)
	})
	c.calls.Wait()
	slices.Sort(latencies)
	return latencies
}

func p99(sorted []time.Duration) time.Duration { return sorted[len(sorted)*99/100] }

func getFrom(kv kvstore.KV) func(i int) error {
	return func(i int) error {
		_, err := kv.Get(ctx, tenantKey(i))
		return err
	}
}

// tenantReads are the calls that read single keys.
var tenantReads = map[string]func(c *tenants) func(i int) error{
	"Get":    func(c *tenants) func(int) error { return getFrom(c.Node(0).DB()) },
	"client": func(c *tenants) func(int) error { return getFrom(c.Client(nil)) },
	"GetMany": func(c *tenants) func(int) error {
		return func(i int) error {
			_, err := c.Node(0).DB().GetMany(ctx, []string{tenantKey(i), tenantKey((i + tenantKeys/2) % tenantKeys)})
			return err
		}
	},
}

// Quick answers from a checksum must neither hide an owner's slow disk, nor leave the coordinator without a comparison for
// its own.
func TestSimReadsAvoidASlowDisk(t *testing.T) {
	const slowRead = 20 * time.Millisecond
	for name, newRead := range tenantReads {
		for _, s := range []struct {
			slowNode int
			writes   float64
		}{{1, 60}, {1, 1200}, {0, 0}} {
			runTenants(t, fmt.Sprintf("%s/%+v", name, s), 3, func(c *tenants) {
				read := newRead(c)
				c.tableRead[s.slowNode].Store(int64(slowRead))
				c.write(s.writes, 4*time.Second)
				c.timeReads(200, 4*time.Second, read)
				c.write(s.writes, 4*time.Second)
				require.Less(c.T, p99(c.timeReads(200, 4*time.Second, read)), slowRead/2)
			})
		}
	}
}

func TestSimReadsReturnToADiskThatHasRecovered(t *testing.T) {
	runTenants(t, "Get", 3, func(c *tenants) {
		read := getFrom(c.Node(0).DB())
		c.tableRead[1].Store(int64(50 * time.Millisecond))
		c.write(1200, 2*time.Second)
		c.timeReads(200, 2*time.Second, read)
		c.tableRead[1].Store(0)
		c.timeReads(200, 10*time.Second, read)

		before := c.Node(2).DB().Metrics().ServedReads
		c.write(1200, time.Second)
		c.timeReads(200, time.Second, read)
		require.Equal(c.T, before, c.Node(2).DB().Metrics().ServedReads)
	})
}

// A read waits for a hung disk until its hedged request, and then for one read of the other disks.
func TestSimReadsWaitOnceForAHungDisk(t *testing.T) {
	const hedgedBy = 130 * time.Millisecond
	for name, newRead := range tenantReads {
		for _, tableRead := range []time.Duration{0, 4 * time.Millisecond} {
			runTenants(t, fmt.Sprint(name, "/", tableRead), 3, func(c *tenants) {
				read := newRead(c)
				for i := range c.tableRead {
					c.tableRead[i].Store(int64(tableRead))
				}
				healthy := slices.Max(c.timeReads(200, time.Second, read))
				c.FailDisk(0, kvtest.DiskHung)
				defer c.FailDisk(0, kvtest.DiskHealthy)
				require.Less(c.T, slices.Max(c.timeReads(200, 2*time.Second, read)), hedgedBy+healthy)
			})
		}
	}
}

// A write that voids the answer "equal" makes a read wait for two disks in a row, so that must be rare.
func TestSimWritesDoNotDelayReadsOfHardDisks(t *testing.T) {
	for name, newRead := range tenantReads {
		for _, tableRead := range []time.Duration{8 * time.Millisecond, 30 * time.Millisecond} {
			runTenants(t, fmt.Sprint(name, "/", tableRead), 3, func(c *tenants) {
				requireWritesDoNotDelay(c, tableRead, 300, newRead(c))
			})
		}
	}
	runTenants(t, "Scan", 3, func(c *tenants) {
		requireWritesDoNotDelay(c, 4*time.Millisecond, 100, func(i int) error {
			for _, err := range c.Node(0).DB().Scan(ctx, tenantOf(i)) {
				if err != nil {
					return err
				}
			}
			return nil
		})
	})
}

func requireWritesDoNotDelay(c *tenants, tableRead time.Duration, writes float64, read func(i int) error) {
	for i := range c.tableRead {
		c.tableRead[i].Store(int64(tableRead))
	}
	quiet := p99(c.timeReads(100, 4*time.Second, read))
	c.write(writes, 8*time.Second)
	require.Less(c.T, p99(c.timeReads(100, 8*time.Second, read)), quiet*6/5)
}
