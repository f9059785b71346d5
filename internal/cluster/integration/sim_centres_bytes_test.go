//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// crossed is what the links between the two centres have carried.
func crossed(c *kvtest.Cluster) (bytes float64) {
	s, err := c.Node(0).DB().Status(ctx)
	require.NoError(c.T, err)
	for _, l := range s.Links {
		if (l.From < "n3") != (l.To < "n3") {
			bytes += float64(l.SentBytes + l.ReceivedBytes)
		}
	}
	return bytes
}

// TestSimOneCopyCrosses: of a new centre's data, of batches and of puts, although that centre has more nodes than
// replicas. Its nodes are ready only when their local reads work.
func TestSimOneCopyCrosses(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, size = 100, 40_000
	inTwoCentres(t, 4, func(o *kvstore.Options) { o.MoveBytesPerSecond = 400_000 }, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, keys, size, kvstore.All)
		time.Sleep(sim.TwoRounds)
		for i := 3; i < 7; i++ {
			c.Restart(i)
		}
		require.NoError(c.T, readyWithin(c.Node(3).DB(), time.Minute))
		_, err := c.Node(3).DB().Get(ctx, "k1")
		require.NoError(c.T, err)
		time.Sleep(20 * time.Second)
		moved := crossed(c)
		require.InDelta(c.T, 1.2, moved/(keys*size), 0.2)
		require.Equal(c.T, 3*keys, len(sim.LocalRecords(c, 3))+len(sim.LocalRecords(c, 4))+len(sim.LocalRecords(c, 5))+len(sim.LocalRecords(c, 6)))

		sim.PutIncompressible(c, keys, size, kvstore.All)
		sim.FillWithIncompressibleValues(c.T, c.Node(1).DB(), "single", keys, size, kvstore.All)
		require.InDelta(c.T, 1.1, (crossed(c)-moved)/(2*keys*size), 0.1)
	})
}

// TestSimRelayFails: a write reaches the other owners of a centre whichever of them hangs, and counts only at
// those that have it.
func TestSimRelayFails(t *testing.T) {
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		for _, frozen := range westCentre {
			c.Freeze(frozen, 3*time.Second)
			for i, level := range []kvstore.Consistency{kvstore.AtLeast(5), kvstore.All} {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("key", frozen), nil, level)
				cancel()
				require.ErrorIs(c.T, err, []error{nil, kvstore.ErrTimeout}[i])
			}
			time.Sleep(15 * time.Second)
		}
	})
}

// TestSimHintsCrossOnce: after a cut each hint crosses the link once. An owner that is down then keeps its hints.
func TestSimHintsCrossOnce(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, size = 100, 40_000
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		c.Partition(westCentre)
		time.Sleep(30 * time.Second)
		sim.PutIncompressible(c, keys, size, kvstore.LocalQuorum)
		c.Heal()
		time.Sleep(sim.TwoRounds)
		require.InDelta(c.T, 1.1, crossed(c)/(keys*size), 0.1)
		for _, i := range westCentre {
			require.Len(c.T, sim.LocalRecords(c, i), keys)
		}

		c.Partition(westCentre)
		c.Stop(4)
		sim.FillWithIncompressibleValues(c.T, c.Node(0).DB(), "later", keys, 10)
		time.Sleep(30 * time.Second)
		c.Heal()
		time.Sleep(30 * time.Second)
		s, err := c.Node(0).DB().Status(ctx)
		require.NoError(c.T, err)
		require.Equal(c.T, []int{0, keys, 0}, []int{s.Members[3].Kept.Hints, s.Members[4].Kept.Hints, s.Members[5].Kept.Hints})
	})
}

// TestSimNewCentreWithoutLead: joiners that do not reach each other get their data over the link.
func TestSimNewCentreWithoutLead(t *testing.T) {
	inTwoCentres(t, 3, nil, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 50, 10, kvstore.All)
		c.Cut(3, 4)
		forEach(c.Restart, westCentre...)
		require.NoError(c.T, readyWithin(c.Node(3).DB(), time.Minute))
		require.Len(c.T, sim.LocalRecords(c, 3), 50)
	})
}

// TestSimSilentFarOwner: once enough writes wait for it, later ones become hints at once and leave the memory.
func TestSimSilentFarOwner(t *testing.T) {
	effort.SkipInQuickRun(t)
	inTwoCentres(t, 0, nil, func(c *kvtest.Cluster) {
		sim.PutIncompressible(c, 1, 10, kvstore.All)
		c.Freeze(5, 5*time.Second)
		for range 36 {
			_, err := c.Node(0).DB().Put(ctx, "key", make([]byte, 1e6))
			require.NoError(c.T, err)
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(time.Second / 2)
		require.Positive(c.T, c.Node(0).DB().Metrics().HintsKept)
	})
}

// TestSimRelayOverThinLinks: a large write crosses once, although its claims overtake it.
func TestSimRelayOverThinLinks(t *testing.T) {
	const size = 900_000
	sim.Run(t, 1, &kvtest.Options{Nodes: 6,
		Configure: func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint(i / 3) },
		Link: func(from, to int) kvtest.Link {
			if from/3 == to/3 {
				return kvtest.Link{}
			}
			return kvtest.Link{Name: fmt.Sprint(from, to), Delay: 40 * time.Millisecond, BytesPerSecond: 1e6}
		},
	}, func(c *kvtest.Cluster) {
		c.Settle()
		time.Sleep(2 * time.Second)
		sim.PutIncompressible(c, 1, size, kvstore.All)
		require.InDelta(c.T, 1, crossed(c)/size, 0.2)
	})
}
