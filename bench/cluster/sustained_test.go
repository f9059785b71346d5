package main

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestSustainedSuite(t *testing.T) {
	t.Parallel()
	results, err := brief(t, t.TempDir(), "-suite", "sustained", "-systems", "client", "-time", "100ms")
	require.NoError(t, err)
	require.Len(t, results, 6)
	for _, r := range results {
		require.Zero(t, r.Errors, "%s: %s", r.Workload, r.AnError)
	}
}

func TestCachedSystemRunsOnlyGets(t *testing.T) {
	t.Parallel()
	results, err := brief(t, t.TempDir(), "-suite", "sustained", "-systems", cachedSystem, "-time", "100ms")
	require.NoError(t, err)
	require.Len(t, results, 1)
	require.Equal(t, "get", results[0].Workload)
	require.Zero(t, results[0].Errors, results[0].AnError)
}

// TestSustainedData checks the published size of the data on a sample, and that the calls change only keys that exist.
func TestSustainedData(t *testing.T) {
	const sample = 3200
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		db, err := kvstore.Open("", nil)
		require.NoError(t, err)
		defer db.Close()
		n := kvNode{kvStore{db}, db}
		l := load{data: newData(sample, 100), store: n}
		require.NoError(t, l.fill(ctx, n))
		require.NoError(t, l.fillCollections(ctx))
		var bytes int
		for item, err := range db.Scan(ctx) {
			require.NoError(t, err)
			bytes += len(item.Key) + len(item.Value)
		}
		require.InDelta(t, 320e6, bytes*suites["sustained"].keys/sample, 3e6)

		for _, l.Mix.Call = range []string{callTouch, callCount, callCart} {
			call, err := l.serviceCaller()
			require.NoError(t, err)
			require.NoError(t, call(ctx))
		}
		var keys, touched int
		var counted, products int64
		for item, err := range db.Scan(ctx) {
			require.NoError(t, err)
			keys++
			switch {
			case strings.HasPrefix(item.Key, "hits-"):
				count, err := db.Counter(item.Key).Value(ctx)
				require.NoError(t, err)
				counted += count
			case strings.HasPrefix(item.Key, "cart-"):
				cart, err := db.Map(item.Key).Counters(ctx)
				require.NoError(t, err)
				for _, count := range cart {
					products += count
				}
			case !item.Expires.IsZero():
				touched++
			}
		}
		require.Equal(t, sample+l.counterCount()+l.cartCount(), keys)
		require.Equal(t, 1, touched)
		require.EqualValues(t, l.counterCount()+1, counted)
		require.EqualValues(t, l.cartCount()*productsPerCart+1, products)
	})
}
