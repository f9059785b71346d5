package meter

import (
	"math/bits"
	"time"
)

// A Histogram counts operations by latency, with a relative error of at most 1/32. Its size is fixed, so recording
// does not allocate.
type Histogram struct {
	Buckets [40 * subBuckets]uint64
}

// subBuckets is the number of buckets for each doubling of the latency.
const subBuckets = 32

// Add counts one operation.
func (h *Histogram) Add(d time.Duration) {
	h.Buckets[bucketIndex(uint64(max(d, 0)))]++
}

// bucketIndex returns the index of the bucket for a latency in nanoseconds.
func bucketIndex(ns uint64) int {
	if ns < subBuckets {
		return int(ns)
	}
	shift := bits.Len64(ns) - bits.Len64(subBuckets) // ns>>shift is in [32, 64)
	b := (shift+1)*subBuckets + int(ns>>shift) - subBuckets
	return min(b, 40*subBuckets-1)
}

// bucketLowerBound returns the smallest latency in bucket b, in nanoseconds.
func bucketLowerBound(b int) uint64 {
	if b < subBuckets {
		return uint64(b)
	}
	shift := b/subBuckets - 1
	return uint64(b%subBuckets+subBuckets) << shift
}

// Merge adds the operations of o.
func (h *Histogram) Merge(o *Histogram) {
	for i, n := range o.Buckets {
		h.Buckets[i] += n
	}
}

// Count returns the number of recorded operations.
func (h *Histogram) Count() uint64 {
	var n uint64
	for _, b := range h.Buckets {
		n += b
	}
	return n
}

// Quantile returns the latency that a fraction q of the operations did not exceed.
func (h *Histogram) Quantile(q float64) time.Duration {
	count := h.Count()
	rank := min(uint64(q*float64(count)), count-1)
	var n uint64
	for b, c := range h.Buckets {
		n += c
		if n > rank {
			return time.Duration(bucketLowerBound(b))
		}
	}
	return 0
}

// Micros is Quantile in microseconds.
func (h *Histogram) Micros(q float64) float64 { return float64(h.Quantile(q)) / 1e3 }
