package main

import (
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestMain makes the test's own binary a node where the benchmark would.
func TestMain(m *testing.M) {
	if runAsNode() {
		return
	}
	os.Exit(m.Run())
}

// The quantiles of a tally are those of the sorted list, within a bucket.
func TestQuantiles(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var all []time.Duration
	var a, b tally
	for i := range 10_000 {
		d := time.Duration(rng.Int64N(1 << rng.IntN(40)))
		all = append(all, d)
		if i%2 == 0 {
			a.add(d)
		} else {
			b.add(d)
		}
	}
	a.merge(&b)
	require.EqualValues(t, len(all), a.count())
	slices.Sort(all)
	for _, q := range []float64{0, 0.01, 0.5, 0.99, 0.999} {
		want, got := all[int(q*float64(len(all)))], a.quantile(q)
		require.LessOrEqual(t, got, want)
		require.LessOrEqual(t, float64(want-got), float64(want)/subBuckets, "quantile %v: %v for %v", q, got, want)
	}
}

func TestBuckets(t *testing.T) {
	for b := range 35 * subBuckets {
		require.Equal(t, b, bucket(floor(b)))
		if b > 0 {
			require.Equal(t, b-1, bucket(floor(b)-1))
		}
	}
}
