//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// atOnce is half of a link's longest rest. In a steady cluster it is ample for a report and a read.
const atOnce = 10 * time.Millisecond

// steady runs a test on a cluster in which each message and each sync takes about 200 µs.
func steady(t *testing.T, nodes int, test func(c *kvtest.Cluster)) {
	const least, most = 200 * time.Microsecond, 210 * time.Microsecond
	o := &kvtest.Options{Nodes: nodes, MinDelay: least, MaxDelay: most, MinSync: least, MaxSync: most, Stall: time.Minute}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		test(c)
	})
}

func TestEachChangeIsToldAtOnce(t *testing.T) {
	for name, way := range map[string]struct{ nodes, watchers int }{
		"to a hundred watchers":     {nodes: 3, watchers: 100},
		"of keys that others store": {nodes: 5, watchers: 1},
	} {
		t.Run(name, func(t *testing.T) {
			steady(t, way.nodes, func(c *kvtest.Cluster) {
				var all []*follower
				for range way.watchers {
					all = append(all, follow(c, c.Node(0).DB(), kvstore.Prefix("p/")))
				}
				for _, f := range all {
					f.tells(time.Second, "caught_up")
				}
				for i := range 20 {
					key := fmt.Sprint("p/", i)
					put(c, c.Node(1), key, "v")
					all[0].ends(atOnce, key+"=v")
				}
			})
		})
	}
}

func TestOneSkippedStateDelaysLittle(t *testing.T) {
	steady(t, 1, func(c *kvtest.Cluster) {
		db := c.Node(0).DB()
		f := follow(c, db, kvstore.Key("k"))
		f.tells(soon, "caught_up")
		for i := range 10 {
			var burst sync.WaitGroup
			for range 20 {
				burst.Go(func() { put(c, db, "k", "skipped") })
			}
			burst.Wait()
			put(c, db, "k", fmt.Sprint(i))
			f.ends(atOnce, fmt.Sprint("k=", i))
			time.Sleep(time.Second)
		}
	})
}

func TestOwnerHearsOfChangesFromItsOwnCopy(t *testing.T) {
	steady(t, 3, func(c *kvtest.Cluster) {
		const puts = 100
		db := c.Node(0).DB()
		f := follow(c, db, kvstore.Key("k"))
		f.tells(soon, "caught_up")
		for i := range puts {
			put(c, c.Node(1), "k", fmt.Sprint(i))
			f.ends(atOnce, fmt.Sprint("k=", i))
		}
		require.Less(c.T, db.Metrics().WatchReports, uint64(puts*3/2), "each of three owners has reported each put")

		c.Cut(2, 0)
		put(c, c.Node(2), "k", "missed")
		f.ends(soon, "k=missed")
	})
}

func TestNewWatcherEndsTheRestOfLinks(t *testing.T) {
	steady(t, 3, func(c *kvtest.Cluster) {
		db := c.Node(0).DB()
		follow(c, db, kvstore.Key("hot")).tells(soon, "caught_up")
		writing, stop := context.WithCancel(ctx)
		var writers sync.WaitGroup
		defer writers.Wait()
		defer stop()
		for range 4 {
			writers.Go(func() {
				for writing.Err() == nil {
					put(c, db, "hot", "v")
				}
			})
		}
		for i := range 5 {
			time.Sleep(45 * time.Millisecond)
			follow(c, db, kvstore.Key(fmt.Sprint(i))).tells(atOnce, "caught_up")
		}
	})
}
