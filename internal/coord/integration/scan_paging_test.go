//go:build system || invariants

package integration_test

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func scanError(kv kvstore.KV, opts ...kvstore.ScanOption) error {
	for _, err := range kv.Scan(ctx, opts...) {
		return err
	}
	return nil
}

func throughJSON(t *testing.T, in, out any) {
	b, err := json.Marshal(in)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, out))
}

func TestCursorSurvivesJSONAndURLs(t *testing.T) {
	// The last two keys look like corrupted cursors.
	for _, key := range []string{"", "a/b c&ü", "\x80", kvstore.Group("g").Key("n"), "kvcur1-x", "\ufffd\x01"} {
		cursor := kvstore.Item{Key: key}.Cursor()
		var decoded kvstore.Cursor
		throughJSON(t, cursor, &decoded)
		require.Equal(t, cursor, decoded)
		require.Regexp(t, `^[\w-]*$`, string(cursor))
		require.Regexp(t, `^[\w-]*$`, cursor.Text())
		for _, form := range []kvstore.Cursor{cursor, kvstore.Cursor(cursor.Text())} {
			call, err := kvstore.CallOf([]kvstore.ScanOption{form})
			require.NoError(t, err)
			require.EqualValues(t, key, call.Cursor)
			require.Equal(t, cursor.Text(), form.Text())
		}
	}
	var released string
	throughJSON(t, kvstore.Cursor("a/b"), &released)
	require.Equal(t, "a/b", released)
	require.Equal(t, "kvcur1-Yei3vkM", kvstore.Cursor("a").Text(), "users store this form")
}

func TestSimScanChecksItsCursor(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		g := kvstore.Group("a")
		fill(t, c.Node(0), g, 10)
		for _, kv := range []kvstore.KV{c.Node(0).DB(), c.Client(nil)} {
			all := list(t, kv, g)
			key := g.Key(all[3])
			text := kvstore.Cursor(key).Text()
			require.Equal(t, all[4:], list(t, kv, g, kvstore.Cursor(text)))
			require.Equal(t, all[4:], list(t, kv, kvstore.Cursor(text)))
			require.ErrorContains(t, scanError(kv, kvstore.Group("b"), kvstore.Cursor(text)), `belongs to group "a"`)

			var mangled string
			throughJSON(t, key, &mangled)
			for _, bad := range []string{mangled, kvstore.Cursor(mangled).Text(), text[:len(text)-4], text + "A"} {
				require.ErrorIs(t, scanError(kv, kvstore.Cursor(bad)), kvstore.ErrInvalid)
				require.ErrorIs(t, new(kvstore.Cursor).UnmarshalText([]byte(bad)), kvstore.ErrInvalid)
			}
			for _, form := range []string{key, text} {
				for i := 1; i < len(form); i++ {
					require.ErrorContains(t, scanError(kv, g, kvstore.Cursor(form[:i])), "start the scan again")
				}
			}
		}
	})
}

func TestSimFirstPageOfAGroupIsShort(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		g := kvstore.Group("large")
		names := fill(t, db, g, 1000)
		order := list(t, db, g, kvstore.All)
		require.ElementsMatch(t, names, order)

		// cost returns the bytes that the nodes receive, and the pages that one owner reads, for the first n items.
		cost := func(kv kvstore.KV, n int) (bytes, pages uint64) {
			before := probe.Owner(db).Counts.Reads.Load()
			measure := func() {
				for _, err := range kv.Scan(ctx, g, kvstore.All) {
					require.NoError(t, err)
					n--
					if n == 0 {
						break
					}
				}
			}
			for _, node := range c.Nodes() {
				inner := measure
				measure = func() {
					received := receivedDuring(node.DB(), inner)
					bytes += received
				}
			}
			measure()
			return bytes, probe.Owner(db).Counts.Reads.Load() - before
		}
		for _, kv := range []kvstore.KV{db, c.Client(nil)} {
			few, pages := cost(kv, 101)
			require.EqualValues(t, 1, pages)
			all, pages := cost(kv, 1000)
			require.EqualValues(t, 2, pages)
			require.Less(t, few, all/5)
		}

		var deletes kvstore.Batch
		for _, name := range order[:200] {
			deletes.Delete(g.Key(name))
		}
		require.NoError(t, db.Apply(ctx, &deletes, kvstore.All))
		_, pages := cost(db, 100)
		require.EqualValues(t, 1, pages, "tombstones must not fill the short page")
	})
}
