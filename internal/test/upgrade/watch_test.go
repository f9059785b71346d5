//go:build (system || invariants) && unix

package upgrade

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/typed"
)

// testWatchDuringUpgrade checks that a Mirror works through the first upgraded node, while the other owners are
// old, and for the rest of the upgrade. A client that finds no upgraded node must report that and wait.
func testWatchDuringUpgrade(t *testing.T, before, after build) {
	nodes := smallCluster(t, 3)
	startAll(t, nodes, before)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cl, err := client.Dial(ctx, []string{nodes[0].Listen}, nil)
	require.NoError(t, err)
	defer cl.Close()
	const flags = kvstore.Group("flags")
	limits := typed.New[int](cl, nil)
	set := func(n int) { // the client may not have noticed yet that a node is back
		require.Eventually(t, func() bool {
			_, err := limits.Put(ctx, flags.Key("limit"), n)
			return err == nil
		}, time.Minute, 50*time.Millisecond)
	}
	set(0)
	checkGroupIsListed(ctx, t, cl, flags)
	for e, err := range cl.Watch(ctx, flags) {
		require.NoError(t, err)
		require.Equal(t, kvstore.Stale, e.Kind)
		require.ErrorContains(t, e.Cause, "upgrade one of them")
		break
	}

	roll(t, nodes, after, nodes[0])
	m, err := typed.NewMirror[int](ctx, cl, nil, flags)
	require.NoError(t, err)
	defer m.Close()
	shows := func(want int, found bool) {
		began := time.Now()
		require.Eventually(t, func() bool { return m.Age() < time.Since(began) }, time.Minute, 20*time.Millisecond)
		n, ok := m.Get("limit")
		require.Equal(t, []any{want, found}, []any{n, ok})
	}
	shows(0, true)
	for _, n := range nodes[:2] { // the first upgraded node, and an old one
		through, err := client.Dial(ctx, []string{n.Listen}, &client.Options{SeedsOnly: true})
		require.NoError(t, err)
		defer through.Close()
		checkGroupIsListed(ctx, t, through, flags)
		checkNoTTLIsDropped(ctx, t, through, n.ID, n == nodes[0])
	}
	for i, n := range nodes[1:] {
		set(1 + i)
		shows(1+i, true)
		require.NoError(t, cl.Delete(ctx, flags.Key("limit")))
		shows(0, false)
		roll(t, nodes, after, n)
	}
	set(3)
	shows(3, true)
}

// testFirstState checks that an upgraded node loads a watch's multi-page initial state from owners that support
// watches, but cannot report whether a page is uncontested. The node reads the keys instead until enough owners
// can.
func testFirstState(t *testing.T, before, after build) {
	const flags, keys = kvstore.Group("flags"), 3000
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
	var b kvstore.Batch
	want := map[string]int{}
	for i := range keys {
		b.Put(flags.Key(fmt.Sprint(i)), fmt.Append(nil, i))
		want[fmt.Sprint(i)] = i
	}
	require.NoError(t, dial(nodes[0]).Apply(ctx, &b))
	for _, next := range nodes {
		roll(t, nodes, after, next)
		for _, n := range []*node{nodes[0], nodes[2]} { // the first to be upgraded, and the last
			m, err := typed.NewMirror[int](ctx, dial(n), nil, flags)
			require.NoError(t, err)
			require.Equal(t, want, maps.Collect(m.All()))
			require.NoError(t, m.Close())
		}
	}
}

// checkGroupIsListed checks that each kind of matching scan returns the group's only key, whatever versions the
// nodes run.
func checkGroupIsListed(ctx context.Context, t *testing.T, kv kvstore.KV, g kvstore.Group) {
	var names []string
	for it, err := range kv.Scan(ctx, g) {
		require.NoError(t, err)
		names = append(names, it.Name())
	}
	for it, err := range kv.Scan(ctx, g, kvstore.Prefix("lim"), kvstore.KeysOnly) {
		require.NoError(t, err)
		require.Nil(t, it.Value)
		names = append(names, it.Name())
	}
	for it, err := range kv.Scan(ctx, g, kvstore.Prefix("other")) {
		require.NoError(t, err)
		names = append(names, it.Name())
	}
	require.Equal(t, []string{"limit", "limit"}, names)
}

// checkNoTTLIsDropped adds with a TTL to counters, most of which have an old first owner. The calls must succeed
// through an upgraded node. An old node must refuse them without counting.
func checkNoTTLIsDropped(ctx context.Context, t *testing.T, cl *client.Client, prefix string, upgraded bool) {
	for i := range 12 {
		key := fmt.Sprint(prefix, "/hits/", i)
		counted := cl.Counter(key).Add(ctx, 1, kvstore.TTLIfNone(time.Hour))
		it, err := cl.Get(ctx, key)
		if upgraded {
			require.NoError(t, errors.Join(counted, err))
			require.WithinDuration(t, time.Now().Add(time.Hour), it.Expires, 10*time.Minute)
		} else {
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(counted), "%v", counted)
			require.ErrorIs(t, err, kvstore.ErrNotFound)
			t.Log(counted)
		}
	}
}
