//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// soon is less than a tick: what happens within it has not waited for one.
const soon = 100 * time.Millisecond

// everyWay runs a test with a watcher on a single node, and on a node and a client of a cluster
// that has more members than a key has owners.
func everyWay(t *testing.T, test func(c *kvtest.Cluster, w kvstore.Watcher)) {
	for name, way := range map[string]struct {
		nodes   int
		watcher func(c *kvtest.Cluster) kvstore.Watcher
	}{
		"one node":   {1, func(c *kvtest.Cluster) kvstore.Watcher { return c.Node(0) }},
		"five nodes": {5, func(c *kvtest.Cluster) kvstore.Watcher { return c.Node(4) }},
		"client":     {5, func(c *kvtest.Cluster) kvstore.Watcher { return c.Client(nil) }},
	} {
		t.Run(name, func(t *testing.T) {
			kvtest.Run(t, 1, &kvtest.Options{Nodes: way.nodes}, func(c *kvtest.Cluster) {
				c.Settle()
				test(c, way.watcher(c))
			})
		})
	}
}

func TestStateThenChanges(t *testing.T) {
	everyWay(t, func(c *kvtest.Cluster, w kvstore.Watcher) {
		db := c.Node(0)
		for _, way := range []struct {
			option     kvstore.WatchOption
			key, other string
			name       string
		}{
			{kvstore.Key("k"), "k", "k2", "k"},
			{flags, flags.Key("dark"), kvstore.Group("flags2").Key("dark"), "dark"},
			{kvstore.Prefix("p/"), "p/1", "p", "p/1"},
		} {
			put(c, db, way.key, "1")
			put(c, db, way.other, "other")
			f := follow(c, w, way.option)
			want := []string{way.name + "=1", "caught_up"}
			f.tells(2*time.Second, want...)
			then := func(event string, limit time.Duration) {
				want = append(want, event)
				f.tells(limit, want...)
			}
			put(c, db, way.other, "again")
			put(c, db, way.key, "2")
			then(way.name+"=2", soon)
			require.NoError(c.T, db.Delete(ctx, way.key))
			then("deleted "+way.name, soon)
			put(c, db, way.key, "", kvstore.TTL(time.Second))
			then(way.name+"=", soon)
			require.True(c.T, f.last().Found())
			then("expired "+way.name, time.Second+soon)
			time.Sleep(10 * time.Second)
			f.stop()
			require.Equal(c.T, want, f.told())
			require.ErrorIs(c.T, f.ended(), context.Canceled)
		}
		within(c, 3*time.Second, "nothing is left of the watches", func() bool {
			for _, n := range c.Nodes() {
				if m := n.DB().Metrics(); m.Watches != 0 || m.WatchBytes != 0 || m.WatchLinks != 0 {
					return false
				}
			}
			return true
		})
	})
}

func TestHeartbeat(t *testing.T) {
	everyWay(t, func(c *kvtest.Cluster, w kvstore.Watcher) {
		f := follow(c, w, flags, kvstore.Heartbeat)
		f.tells(soon, "caught_up")
		for range 200 {
			time.Sleep(soon)
			_, asOf := f.state("")
			require.Less(c.T, time.Since(asOf), 1600*time.Millisecond)
		}
		f.stop()
		require.InDelta(c.T, 21, len(f.events), 1)
	})
}

func TestCursor(t *testing.T) {
	everyWay(t, func(c *kvtest.Cluster, w kvstore.Watcher) {
		db := c.Node(0)
		put(c, db, flags.Key("a"), "1")
		put(c, db, flags.Key("b"), "1")
		first := follow(c, db, flags)
		first.tells(soon, "a=1", "b=1", "caught_up")
		first.stop()
		cursor := first.last().Cursor()

		same := follow(c, w, flags, cursor)
		same.tells(soon, "caught_up")
		require.NoError(c.T, db.Delete(ctx, flags.Key("a")))
		same.tells(soon, "caught_up", "deleted a")

		follow(c, w, flags, cursor).tells(soon, "reset", "b=1", "caught_up")
		follow(c, w, flags, same.last().Cursor()).tells(soon, "caught_up")
		follow(c, w, kvstore.Group("other"), cursor).tells(soon, "reset", "caught_up")
	})
}

func TestBadOptions(t *testing.T) {
	everyWay(t, func(c *kvtest.Cluster, w kvstore.Watcher) {
		for _, opts := range [][]kvstore.WatchOption{
			{kvstore.Key("")},
			{kvstore.Key("k"), flags},
			{kvstore.Key("k"), kvstore.Prefix("p")},
			{flags, kvstore.Prefix("p")},
			{flags, kvstore.One},
			{flags, kvstore.LocalOne},
			{flags, kvstore.Strong},
			{flags, kvstore.AtLeast(1)},
			{flags, kvstore.AtLeast(4)},
			{flags, kvstore.Cursor("k")},
			{flags, kvstore.WatchCursor("no cursor")},
			{kvstore.Prefix(strings.Repeat("p", 1<<17))},
		} {
			f := follow(c, w, opts...)
			within(c, soon, fmt.Sprintf("%.20v is refused", opts), func() bool { return f.ended() != nil })
			require.ErrorIs(c.T, f.ended(), kvstore.ErrInvalid)
			require.Empty(c.T, f.told())
		}
		//lint:ignore SA1012 it is refused
		for _, err := range w.Watch(nil) {
			require.ErrorIs(c.T, err, kvstore.ErrInvalid)
		}
	})
}

// TestValuesAreTheCallers: watchers share a feed, but not the memory of their items.
func TestValuesAreTheCallers(t *testing.T) {
	everyWay(t, func(c *kvtest.Cluster, w kvstore.Watcher) {
		put(c, c.Node(0), "k", "value")
		first := follow(c, w, kvstore.Key("k"))
		first.tells(soon, "k=value", "caught_up")
		clear(first.events[0].Value)
		follow(c, w, kvstore.Key("k")).tells(soon, "k=value", "caught_up")
	})
}

func TestWatchBytes(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.WatchBytes = 64 << 10 }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		db, value := c.Node(0), strings.Repeat("v", 8<<10)
		small, growing := follow(c, db, kvstore.Key("k")), follow(c, db, flags)
		for i := range 300 { // what is deleted does not add up
			put(c, db, flags.Key(fmt.Sprint(i)), "v")
			require.NoError(c.T, db.Delete(ctx, flags.Key(fmt.Sprint(i))))
		}
		require.NoError(c.T, growing.ended())
		for i := range 10 {
			put(c, db, flags.Key(fmt.Sprint(i)), value)
		}
		within(c, soon, "the watch ends", func() bool { return growing.ended() != nil })
		require.ErrorIs(c.T, growing.ended(), kvstore.ErrOverloaded)
		require.ErrorContains(c.T, growing.ended(), "Options.WatchBytes")
		put(c, db, "k", "1")
		small.tells(soon, "caught_up", "k=1")
		require.Less(c.T, db.DB().Metrics().WatchBytes, int64(2<<10))
	})
}
