//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimScanOnThinLink lets node 0 receive less in the time of a call than one full page.
func TestSimScanOnThinLink(t *testing.T) {
	const values, valueBytes, thin = 60, 20_000, 80_000
	var rate atomic.Int64
	o := &kvtest.Options{Stall: time.Hour, Link: func(from, to int) kvtest.Link {
		if to != 0 {
			return kvtest.Link{}
		}
		return kvtest.Link{Name: "to 0", BytesPerSecond: rate.Load()}
	}}
	// scan resumes after errors, as a caller would, and gives their number.
	scan := func(t *testing.T, db *kvstore.DB) (failures int) {
		var cursor kvstore.Cursor
		for found := 0; found < values; {
			for it, err := range db.Scan(ctx, cursor) {
				if err != nil {
					failures++
					require.Less(t, failures, 10, "after %d items: %v", found, err)
					time.Sleep(5 * time.Second)
					break
				}
				cursor, found = it.Cursor(), found+1
			}
		}
		return failures
	}
	t.Run("pages shrink, and grow again", func(t *testing.T) {
		// Owners with equal checksums would send no pages.
		sim.DisableRule(t, defences.EqualReads)
		rate.Store(0)
		sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
			db := c.Node(0).DB()
			// The writes are causal, because remote owners omit other values from their pages.
			for i := range values {
				_, err := db.Put(ctx, fmt.Sprint(i), make([]byte, valueBytes), kvstore.Replaces(kvstore.Version{}), kvstore.All)
				require.NoError(t, err)
			}
			rate.Store(thin)
			require.NotZero(t, scan(t, db), "a full page times out")
			require.Zero(t, scan(t, db), "the next scan begins with short pages")

			rate.Store(0)
			scan(t, db)
			pages := 0
			for _, err := range db.Pages(ctx, 0) {
				require.NoError(t, err)
				pages++
			}
			require.LessOrEqual(t, pages, 3)
		})
	})
	t.Run("keys that are read again", func(t *testing.T) {
		rate.Store(0)
		sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
			db := c.Node(0).DB()
			for i := range values {
				stamp := probe.Store(db).Clock.TimestampForMessage()
				for node := 1; node <= 2; node++ {
					require.NoError(t, probe.StoreLocally(c.Node(node).DB(), fmt.Sprint(i), make([]byte, valueBytes), stamp))
				}
			}
			rate.Store(thin)
			scan(t, db)
			rate.Store(0)
		})
	})
}
