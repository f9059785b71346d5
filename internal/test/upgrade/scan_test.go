//go:build (system || invariants) && unix

package upgrade

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// testScanWishes checks that a client's scans with KeysOnly, or with a Prefix within a group, return the same items
// whether the coordinator ignores these options, only the owners ignore them, or all nodes support them.
func testScanWishes(t *testing.T, before, after build) {
	const files = kvstore.Group("files")
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	dial := func(n *node) *client.Client {
		cl, err := client.Dial(ctx, []string{n.Listen}, &client.Options{SeedsOnly: true})
		require.NoError(t, err)
		t.Cleanup(func() { cl.Close() })
		return cl
	}
	first := dial(nodes[0])
	fillFolders(ctx, t, first, files)
	all := scanned(ctx, t, first, files)
	require.Len(t, all, 2504)

	checkScanWishes(ctx, t, first, files, all)
	roll(t, nodes, after, nodes[0])
	checkScanWishes(ctx, t, dial(nodes[0]), files, all)
	checkScanWishes(ctx, t, dial(nodes[2]), files, all)
	roll(t, nodes, after, nodes[1])
	roll(t, nodes, after, nodes[2])
	checkScanWishes(ctx, t, dial(nodes[2]), files, all)
}

// fillFolders fills several pages of a group, and gives its folder "photos/" a value of each kind.
func fillFolders(ctx context.Context, t *testing.T, cl *client.Client, g kvstore.Group) {
	var b kvstore.Batch
	for i := range 2500 {
		b.Put(g.Key(fmt.Sprint([]string{"photos/", "notes/"}[i%2], i)), fmt.Append(nil, i))
	}
	b.Put(g.Key("photos/empty"), nil)
	b.Put(g.Key("photos/expiring"), []byte("v"), kvstore.TTL(time.Hour))
	b.Delete(g.Key("photos/deleted"))
	b.Put("photos/outside", []byte("v"))
	require.NoError(t, cl.Apply(ctx, &b, kvstore.All))
	require.NoError(t, cl.Counter(g.Key("photos/counter")).Add(ctx, 7, kvstore.All))
	for _, value := range []string{"one", "other"} {
		_, err := cl.Put(ctx, g.Key("photos/siblings"), []byte(value), kvstore.Replaces(kvstore.Version{}), kvstore.All)
		require.NoError(t, err)
	}
}

// checkScanWishes checks scans with Prefix and KeysOnly against the full list of the group's items.
func checkScanWishes(ctx context.Context, t *testing.T, kv kvstore.KV, g kvstore.Group, all []kvstore.Item) {
	// Most pages from an older node contain no match for the third prefix. The last prefix looks like a shorter
	// name followed by its padding.
	for _, prefix := range []string{"", "photos/", "photos/sib", "videos/", "photos/0\x05"} {
		want := slices.DeleteFunc(slices.Clone(all), func(it kvstore.Item) bool { return !strings.HasPrefix(it.Name(), prefix) })
		require.Equal(t, described(want, true), described(scanned(ctx, t, kv, g, kvstore.Prefix(prefix)), true), "prefix %q", prefix)

		keys := scanned(ctx, t, kv, g, kvstore.Prefix(prefix), kvstore.KeysOnly)
		require.Equal(t, described(want, false), described(keys, false), "prefix %q", prefix)
		requireNoValues(t, keys)

		if len(want) > 1 {
			rest := scanned(ctx, t, kv, g, kvstore.Prefix(prefix), kvstore.KeysOnly, want[len(want)/2].Cursor())
			require.Equal(t, described(want[len(want)/2+1:], false), described(rest, false), "prefix %q", prefix)
		}
	}
	outside := scanned(ctx, t, kv, kvstore.Prefix("photos/"), kvstore.KeysOnly)
	require.Len(t, outside, 1)
	requireNoValues(t, outside)
}

func scanned(ctx context.Context, t *testing.T, kv kvstore.KV, opts ...kvstore.ScanOption) (items []kvstore.Item) {
	for it, err := range kv.Scan(ctx, opts...) {
		require.NoError(t, err)
		items = append(items, it)
	}
	return items
}

// described formats each item as a line with all the fields that a scan returns.
func described(items []kvstore.Item, withValues bool) (lines []string) {
	for _, it := range items {
		line := fmt.Sprintln(it.Name(), it.Found(), it.Version, it.Modified, it.Expires, it.Conflicted(), described(it.Siblings(), withValues))
		if withValues {
			line += string(it.Value)
		}
		lines = append(lines, line)
	}
	return lines
}

func requireNoValues(t *testing.T, items []kvstore.Item) {
	for _, it := range items {
		require.Nil(t, it.Value, it.Name())
		requireNoValues(t, it.Siblings())
	}
}
