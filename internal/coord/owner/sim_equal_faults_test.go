package owner_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

const coldKeyCount = 20

// untilQuiet is how long after a write a coordinator surely offers the checksum of its partition again.
const untilQuiet = time.Second

func coldKey(i int) string { return fmt.Sprint("cold", i) }

// coldValue is so large that reading one brings no other into memory.
func coldValue(text string) string { return text + strings.Repeat(" ", 20_000) }

func putColdKeys(c *kvtest.Cluster, node int, text string, level kvstore.Consistency) (keys []string) {
	for i := range coldKeyCount {
		_, err := c.Node(node).DB().Put(c.T.Context(), coldKey(i), []byte(coldValue(text)), level)
		require.NoError(c.T, err)
		keys = append(keys, coldKey(i))
	}
	return keys
}

// coldReads are the calls that offer a checksum. Each returns the value of the first key.
var coldReads = map[string]func(c *kvtest.Cluster, level kvstore.Consistency) string{
	"Get": func(c *kvtest.Cluster, level kvstore.Consistency) string {
		it, err := c.Node(0).DB().Get(c.T.Context(), coldKey(0), level)
		require.NoError(c.T, err)
		return string(it.Value)
	},
	"GetMany": func(c *kvtest.Cluster, level kvstore.Consistency) string {
		items, err := c.Node(0).DB().GetMany(c.T.Context(), []string{coldKey(0), coldKey(1)}, level)
		require.NoError(c.T, err)
		return string(items[0].Value)
	},
	"Scan": func(c *kvtest.Cluster, level kvstore.Consistency) (value string) {
		for it, err := range c.Node(0).DB().Scan(c.T.Context(), level) {
			require.NoError(c.T, err)
			if it.Key == coldKey(0) {
				value = string(it.Value)
			}
		}
		return value
	},
}

// withColdKeys runs a scenario for each of coldReads. Reads of node 0's tables take the given time.
func withColdKeys(t *testing.T, scenario func(c *kvtest.Cluster, read func(kvstore.Consistency) string, delay *atomic.Int64)) {
	for name, read := range coldReads {
		t.Run(name, func(t *testing.T) {
			var delay atomic.Int64
			sim.Run(t, 1, &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
				if i == 0 {
					sim.DelayTableReads(o, &delay)
				}
			}}, func(c *kvtest.Cluster) {
				c.Settle()
				putColdKeys(c, 0, "old", kvstore.All)
				sim.Flush(c, 0, 1, 2)
				time.Sleep(untilQuiet)
				scenario(c, func(level kvstore.Consistency) string { return read(c, level) }, &delay)
			})
		})
	}
}

func servedByOthers(c *kvtest.Cluster) uint64 {
	return c.Node(1).DB().Metrics().ServedReads + c.Node(2).DB().Metrics().ServedReads
}

func TestSimOnlyAllReadsEveryCopy(t *testing.T) {
	withColdKeys(t, func(c *kvtest.Cluster, read func(kvstore.Consistency) string, _ *atomic.Int64) {
		require.Equal(c.T, coldValue("old"), read(kvstore.Quorum))
		require.Zero(c.T, servedByOthers(c))
		require.NotZero(c.T, c.Node(1).DB().Metrics().ServedChecksums)
	})
	withColdKeys(t, func(c *kvtest.Cluster, read func(kvstore.Consistency) string, _ *atomic.Int64) {
		require.Equal(c.T, coldValue("old"), read(kvstore.All))
		require.NotZero(c.T, c.Node(1).DB().Metrics().ServedReads)
		require.NotZero(c.T, c.Node(2).DB().Metrics().ServedReads)
	})
}

func TestSimEqualReadSurvivesTheCoordinatorsDisk(t *testing.T) {
	for _, fault := range []kvtest.DiskFault{kvtest.DiskUnreadable, kvtest.DiskHung} {
		withColdKeys(t, func(c *kvtest.Cluster, read func(kvstore.Consistency) string, _ *atomic.Int64) {
			c.FailDisk(0, fault)
			began := c.Now()
			require.Equal(c.T, coldValue("old"), read(kvstore.Quorum))
			require.Less(c.T, c.Now()-began, time.Second)
		})
	}
}

// If a write reaches the coordinator during its read, "equal" may be about other records than it has read.
func TestSimWriteOvertakesEqualRead(t *testing.T) {
	withColdKeys(t, func(c *kvtest.Cluster, read func(kvstore.Consistency) string, delay *atomic.Int64) {
		delay.Store(int64(2 * time.Millisecond))
		got := make(chan string)
		go func() { got <- read(kvstore.Quorum) }()
		time.Sleep(time.Millisecond)
		db := c.Node(0).DB()
		require.NoError(c.T, probe.StoreLocally(db, coldKey(0), []byte("new"), probe.Store(db).Clock.TimestampAtNowPlus(0)))
		// The write is concurrent with the read, which may thus return either value.
		if value := <-got; value != coldValue("old") {
			require.Equal(c.T, "new", value)
			require.GreaterOrEqual(c.T, sim.CountNodesWithValue(c, coldKey(0), []byte("new")), 2)
		}
		require.NotZero(c.T, servedByOthers(c), "the answer \"equal\" has counted")
	})
}

// Writes to other keys of the partition must not cost a read a second round trip.
func TestSimReadsOfABusyGroupTakeOneRoundTrip(t *testing.T) {
	const group, latency = kvstore.Group("busy"), 15 * time.Millisecond
	link := func(int, int) kvtest.Link { return kvtest.Link{Delay: latency} }
	sim.Run(t, 1, &kvtest.Options{Link: link}, func(c *kvtest.Cluster) {
		c.Settle()
		ctx, cancel := context.WithCancel(c.T.Context())
		var writers sync.WaitGroup
		defer writers.Wait()
		defer cancel()
		db := c.Node(0).DB()
		for i := range 3 * coldKeyCount {
			_, err := db.Put(ctx, group.Key(coldKey(i)), []byte(coldValue("old")), kvstore.All)
			require.NoError(c.T, err)
		}
		sim.Flush(c, 0, 1, 2)
		// The third node's writes reach the other two at the same moment, so their checksums stay equal.
		writers.Go(func() {
			for ctx.Err() == nil {
				c.Node(2).DB().Put(ctx, group.Key("hot"), nil)
				time.Sleep(latency)
			}
		})
		time.Sleep(untilQuiet)
		for i := range coldKeyCount {
			began := c.Now()
			_, err := db.Get(ctx, group.Key(coldKey(3*i)))
			require.NoError(c.T, err)
			require.Less(c.T, c.Now()-began, 3*latency)

			began = c.Now()
			_, err = db.GetMany(ctx, []string{group.Key(coldKey(3*i + 1)), group.Key(coldKey(3*i + 2))})
			require.NoError(c.T, err)
			require.Less(c.T, c.Now()-began, 3*latency)
		}
	})
}

// countEqualPairs requires that owners which confirm each other's checksum of a key have the same record. It returns how
// many pairs did.
func countEqualPairs(c *kvtest.Cluster) (pairs int) {
	for i := range coldKeyCount {
		type copyOfKey struct {
			store  *store.Store
			sum    store.RangeChecksum
			record store.LocalRecord
		}
		var copies []*copyOfKey
		for _, n := range c.Running() {
			own := &copyOfKey{store: probe.Store(n.DB())}
			own.sum.Cover(ring.Token(coldKey(i)), ring.Token(coldKey(i)))
			if !own.store.Checksums.Take(&own.sum) {
				continue
			}
			var err error
			own.record, err = own.store.Read([]byte(coldKey(i)))
			if err != nil || !own.store.Checksums.IsCurrent(&own.sum, 0) {
				continue
			}
			for _, other := range copies {
				if other.sum.Sum == own.sum.Sum && other.store.Place().Number == own.store.Place().Number {
					require.Equal(c.T, string(other.record.Value), string(own.record.Value), coldKey(i))
					pairs++
				}
			}
			copies = append(copies, own)
		}
	}
	return pairs
}

// These are all the ways in which records come or go without a write that the checksums count.
func TestSimNoFalseEqual(t *testing.T) {
	var bucket *kvtest.Bucket
	var restore *kvstore.RestoreFrom
	keys := [][]byte{[]byte("a secret of at least thirty-two bytes")}
	for name, change := range map[string]func(c *kvtest.Cluster){
		"restart": func(c *kvtest.Cluster) {
			c.Stop(0)
			putColdKeys(c, 1, "new", kvstore.Quorum)
			c.Restart(0)
		},
		"lost log": func(c *kvtest.Cluster) {
			putColdKeys(c, 0, "new", kvstore.All)
			c.Crash(0)
			c.Restart(0)
		},
		"lost table": func(c *kvtest.Cluster) {
			sim.CorruptFile(c, 0, sim.TableFilePaths(c, 0)[0])
			_ = probe.Scrub(c.Node(0).DB())
		},
		"rebuild": func(c *kvtest.Cluster) { sim.RestartWithEmptyDisk(c, 0) },
		"stale directory": func(c *kvtest.Cluster) {
			require.NoError(c.T, c.Node(0).DB().Backup(c.T.Context(), "/copy"))
			putColdKeys(c, 0, "new", kvstore.All)
			c.Stop(0)
			require.NoError(c.T, c.Node(0).Disk().Rename("/node", "/replaced"))
			require.NoError(c.T, c.Node(0).Disk().Rename("/copy", "/node"))
			c.Restart(0)
		},
		"move": func(c *kvtest.Cluster) { c.Restart(3) },
		"erasure": func(c *kvtest.Cluster) {
			require.NoError(c.T, c.Node(0).DB().Delete(c.T.Context(), coldKey(0)))
			go c.Node(0).DB().Compact(c.T.Context(), nil)
		},
		"restore": func(c *kvtest.Cluster) {
			time.Sleep(time.Minute)
			restore = &kvstore.RestoreFrom{Bucket: bucket, Keys: keys}
			for i := range 3 {
				c.Crash(i)
				c.LoseDisk(i)
			}
			time.Sleep(5 * time.Minute)
			for i := range 3 {
				c.Restart(i)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			bucket, restore = new(kvtest.Bucket), nil
			sim.Run(t, 1, &kvtest.Options{Spares: 1, Configure: func(i int, o *kvstore.Options) {
				o.Partitions, o.Sync = 8, kvstore.SyncEvery(time.Second)
				o.Archive, o.RestoreFrom = &kvstore.Archive{Bucket: bucket, Keys: keys}, restore
				if restore != nil {
					o.Bootstrap, o.Expect, o.Seeds = false, 3, []string{"n0:1", "n1:1", "n2:1"}
				}
			}}, func(c *kvtest.Cluster) {
				c.Settle()
				putColdKeys(c, 0, "old", kvstore.All)
				sim.Flush(c, 0, 1, 2)
				require.Equal(c.T, 3*coldKeyCount, countEqualPairs(c))
				change(c)
				began := c.Now()
				for c.Now()-began < 2*sim.TwoRounds {
					countEqualPairs(c)
					time.Sleep(max((c.Now()-began)/10, time.Millisecond))
				}
				require.Equal(c.T, 3*coldKeyCount, countEqualPairs(c), "the owners compare checksums again")
			})
		})
	}
}
