package meter

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The quantiles of a histogram are those of the sorted list, within a bucket.
func TestQuantiles(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var all []time.Duration
	var a, b Histogram
	for i := range 10_000 {
		d := time.Duration(rng.Int64N(1 << rng.IntN(40)))
		all = append(all, d)
		if i%2 == 0 {
			a.Add(d)
		} else {
			b.Add(d)
		}
	}
	a.Merge(&b)
	require.EqualValues(t, len(all), a.Count())
	slices.Sort(all)
	for _, q := range []float64{0, 0.01, 0.5, 0.99, 0.999} {
		want, got := all[int(q*float64(len(all)))], a.Quantile(q)
		require.LessOrEqual(t, got, want)
		require.LessOrEqual(t, float64(want-got), float64(want)/subBuckets, "quantile %v: %v for %v", q, got, want)
	}
}

func TestBuckets(t *testing.T) {
	for b := range 35 * subBuckets {
		require.Equal(t, b, bucketIndex(bucketLowerBound(b)))
		if b > 0 {
			require.Equal(t, b-1, bucketIndex(bucketLowerBound(b)-1))
		}
	}
}
