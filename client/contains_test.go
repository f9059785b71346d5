package client_test

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/transport"
)

func TestContainsDoesNotFetchTheSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int64
		network := transport.NewNetwork(&transport.NetworkOptions{Queue: func(_ transport.Link, bytes int) time.Duration {
			sent.Add(int64(bytes))
			return 0
		}})
		db := open(t, kvstore.Options{Listen: "node:1", Transport: network.Transport("node")})
		cl := dial(t, "node:1", &client.Options{Transport: network.Transport("client")})
		elements := []string{""}
		for i := range 1000 {
			elements = append(elements, key(i))
		}
		require.NoError(t, db.Set("set").Update(ctx, elements, nil))
		requireContains := func(want bool, set kvstore.Set, element string, opts ...kvstore.GetOption) {
			t.Helper()
			got, err := set.Contains(ctx, element, opts...)
			require.NoError(t, err)
			require.Equal(t, want, got)
		}

		sent.Store(0)
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.Strong} {
			requireContains(true, cl.Set("set"), key(7), level)
			requireContains(true, cl.Set("set"), "", level)
			requireContains(false, cl.Set("set"), "none", level)
		}
		require.Less(t, sent.Load(), int64(5000))

		// In the remaining cases the client gets the item.
		requireContains(false, cl.Set("set"), strings.Repeat("x", 1<<20))
		requireContains(false, cl.Set("absent"), "")
		require.NoError(t, db.Map("map").Set("field").Add(ctx, "a"))
		requireContains(true, cl.Map("map").Set("field"), "a")
		require.ErrorIs(t, errOf(cl.Set("map").Contains(ctx, "a")), kvstore.ErrWrongType)
		put(t, db, "set", string(get(t, db, "set").Value), kvstore.Replaces(kvstore.Version{}))
		require.Len(t, get(t, db, "set").Siblings(), 2)
		requireContains(true, cl.Set("set"), key(7))
	})
}
