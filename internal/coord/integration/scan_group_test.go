//go:build system || invariants

package integration_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// fill stores n names in a group, and gives them.
func fill(t *testing.T, kv kvstore.KV, g kvstore.Group, n int) (names []string) {
	var b kvstore.Batch
	for i := range n {
		names = append(names, fmt.Sprint("name", i))
		b.Put(g.Key(names[i]), []byte(g))
	}
	require.NoError(t, kv.Apply(ctx, &b))
	return names
}

func list(t *testing.T, kv kvstore.KV, opts ...kvstore.ScanOption) []string {
	names := []string{}
	for it, err := range kv.Scan(ctx, opts...) {
		require.NoError(t, err)
		names = append(names, it.Name())
	}
	return names
}

func TestSimListing(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 5}, func(c *kvtest.Cluster) {
		c.Ready()
		t, db, g := c.T.(*testing.T), c.Node(0).DB(), kvstore.Group("a")
		names := fill(t, db, g, 250)
		fill(t, db, "a/b", 3)
		// Put refuses an extended key, but earlier releases have stored such keys.
		extended := g.Key("name0") + "x"
		stamp := probe.HighestTimestampSeen(db, db) + 1
		for _, owner := range sim.OwnerIDsFunc(c)(extended) {
			i := slices.IndexFunc(c.Nodes(), func(n *kvtest.Node) bool { return n.ID() == owner })
			require.NoError(t, probe.StoreLocally(c.Node(i).DB(), extended, nil, stamp))
		}
		for _, kv := range []kvstore.KV{db, c.Node(4), c.Client(nil)} {
			all := list(t, kv, g)
			require.ElementsMatch(t, names, all)
			require.Equal(t, all[8:], list(t, kv, g, kvstore.Cursor(g.Key(all[7]))))
			for i := range 8 { // before the group and behind it
				require.ErrorIs(t, scanError(kv, g, kvstore.Cursor(fmt.Sprint(i))), kvstore.ErrInvalid)
			}
			require.Len(t, list(t, kv, kvstore.Prefix("\xff")), 254, "a prefix that only looks like a group's")
			require.Len(t, list(t, kv, kvstore.Prefix(g.Key("name0"))), 2)
			require.Equal(t, all, list(t, kv, g, kvstore.Prefix("name")))
		}
		pages := 0
		for page, err := range db.Pages(ctx, 0, g) {
			require.NoError(t, err)
			require.Len(t, page.Items, len(names))
			pages++
		}
		require.Equal(t, 1, pages)

		require.NoError(t, g.DeleteAll(ctx, c.Client(nil)))
		require.Empty(t, list(t, db, g))
		require.Len(t, list(t, db, kvstore.Group("a/b")), 3)
	})
}

func TestSimListingByPrefix(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db, g := c.Node(0).DB(), kvstore.Group("a")
		fill(t, db, g, 120)
		fill(t, db, "aname11", 3)
		_, err := db.Put(ctx, g.Key("other"), bulkyValue, kvstore.All)
		require.NoError(t, err)
		call, err := kvstore.CallOf([]kvstore.ScanOption{g, kvstore.Prefix("name7")})
		require.NoError(t, err)
		padded := "name7" + g.Key("name7")[len(call.Prefix):][:1]

		for _, kv := range []kvstore.KV{db, c.Node(1), c.Client(nil)} {
			folder := list(t, kv, g, kvstore.Prefix("name11"))
			require.ElementsMatch(t, strings.Fields("name11 name110 name111 name112 name113 name114 name115 name116 name117 name118 name119"), folder)
			require.Equal(t, folder[4:], list(t, kv, kvstore.Prefix("name11"), g, kvstore.KeysOnly, kvstore.Cursor(g.Key(folder[3]))))
			require.Empty(t, list(t, kv, g, kvstore.Prefix(padded)), "padding is no part of a name")
		}
		received := receivedDuring(db, func() { list(t, db, g, kvstore.Prefix("name11"), kvstore.All) })
		require.Less(t, received, uint64(len(bulkyValue)), "the owners filter")

		var refusal error
		for _, refusal = range db.Watch(ctx, g, kvstore.Prefix("name")) {
			break
		}
		require.ErrorIs(t, refusal, kvstore.ErrInvalid)
	})
}

func TestSimListingNeedsOnlyTheOwners(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 5}, func(c *kvtest.Cluster) {
		c.Ready()
		t, g := c.T.(*testing.T), kvstore.Group("a")
		names := fill(t, c.Node(0), g, 5)
		e, err := c.Node(0).DB().Explain(ctx, g.Key("name0"))
		require.NoError(t, err)
		require.Contains(t, e.String(), `"name0" of group "a": hash`)
		var left []*kvtest.Node
		for i, n := range c.Nodes() {
			if n.ID() == e.Replicas[1].Node || n.ID() == e.Replicas[2].Node {
				left = append(left, n)
			} else {
				c.Crash(i)
			}
		}
		require.ElementsMatch(t, names, list(t, left[0], g))

		c.Crash(left[1].Index)
		_, err = left[0].Get(ctx, g.Key("name0"))
		require.ErrorContains(t, err, `get "name0" of group "a"`)
	})
}

func TestSimListingDuringAMove(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		c.Ready()
		t, db := c.T.(*testing.T), c.Node(0).DB()
		var names []string
		for g := range 8 {
			names = fill(t, db, kvstore.Group(fmt.Sprint(g)), 20)
		}
		left := make(chan error, 1)
		go func() { left <- c.Node(3).DB().Leave(ctx) }()
		for g := 0; len(left) == 0 || g < 8; g++ {
			require.ElementsMatch(t, names, list(t, db, kvstore.Group(fmt.Sprint(g%8))))
			time.Sleep(5 * time.Millisecond)
		}
		require.NoError(t, <-left)
	})
}

func TestDeleteAllTakesSiblingsToo(t *testing.T) {
	db, err := kvstore.Open("", &kvstore.Options{Conflicts: kvstore.KeepSiblings})
	require.NoError(t, err)
	defer db.Close()
	g := kvstore.Group("a")
	fill(t, db, g, 3)
	fill(t, db, g, 3)
	require.NoError(t, g.DeleteAll(ctx, db))
	require.Empty(t, list(t, db, g))
}

// A request has 16 bits for the length of its cursor, so the rest of a longer one would become its prefix.
func TestSimScanRefusesOverlongCursor(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []kvstore.KV{c.Node(0).DB(), c.Client(nil)} {
			var refusal error
			for _, refusal = range kv.Scan(ctx, kvstore.Cursor(strings.Repeat("c", 1<<16))) {
				break
			}
			require.ErrorIs(t, refusal, kvstore.ErrInvalid)
			require.Empty(t, list(t, kv, kvstore.Cursor(strings.Repeat("c", 1<<16-1))))
		}
	})
}
