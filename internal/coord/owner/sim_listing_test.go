package owner_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimListingSkipsOldDeletes: deletes behind the horizon cost no pages, and no reads where one owner is not
// that far yet. An owner that still has a value does not bring it back, in a scan or in a watch.
func TestSimListingSkipsOldDeletes(t *testing.T) {
	// Owners with equal checksums would send no pages.
	sim.DisableRule(t, defences.EqualReads)
	const jobs, deleted = kvstore.Group("jobs"), 3000
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		dbs := []*kvstore.DB{c.Node(0).DB(), c.Node(1).DB(), c.Node(2).DB()}
		var b kvstore.Batch
		for i := range deleted {
			b.Delete(jobs.Key(fmt.Sprint(i)))
			if b.Len() == 500 {
				require.NoError(c.T, dbs[0].Apply(ctx, &b, kvstore.All))
				b.Reset()
			}
		}
		for _, name := range []string{"waits", "scanned", "watched"} {
			b.Put(jobs.Key(name), nil)
		}
		require.NoError(c.T, dbs[0].Apply(ctx, &b, kvstore.All))
		time.Sleep(10 * time.Millisecond)
		horizon := probe.Store(dbs[0]).Clock.TimestampForMessage()
		record := func(db *kvstore.DB) {
			s := probe.Store(db)
			_, err := s.Horizons.AdvanceClosedTimestamp(s.Place().Owned, horizon)
			require.NoError(c.T, err)
			require.NoError(c.T, s.Horizons.AdvanceHorizon(s.Place().Owned, horizon, s.EpochAndLossCount(s.Place().Number), nil))
		}
		scan := func() (names []string, reads uint64) {
			for _, db := range dbs {
				reads -= db.Metrics().ServedReads
			}
			for it, err := range dbs[2].Scan(ctx, jobs) {
				require.NoError(c.T, err)
				names = append(names, it.Name())
			}
			for _, db := range dbs {
				reads += db.Metrics().ServedReads
			}
			return names, reads
		}

		record(dbs[0])
		record(dbs[1])
		_, reads := scan()
		require.LessOrEqual(c.T, reads, uint64(2*(deleted/1000+1)), "the owners differ only in deletes")
		record(dbs[2])
		_, reads = scan()
		require.EqualValues(c.T, 2, reads, "one page of two owners")

		require.NoError(c.T, probe.DeleteWithoutHints(jobs.Key("scanned"), dbs[0], dbs[1]))
		names, _ := scan()
		require.ElementsMatch(c.T, []string{"waits", "watched"}, names)
		require.NoError(c.T, probe.DeleteWithoutHints(jobs.Key("watched"), dbs[0], dbs[1]))
		var told []string
		for e, err := range dbs[2].Watch(ctx, jobs) {
			require.NoError(c.T, err)
			if e.Kind != kvstore.Stored {
				require.Equal(c.T, kvstore.CaughtUp, e.Kind)
				break
			}
			told = append(told, e.Name())
		}
		require.Equal(c.T, []string{"waits"}, told)
	})
}
