package move

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/ring"
)

func TestReplacingALostOwnerIsPacedAsRecovery(t *testing.T) {
	for _, test := range []struct {
		name string
		node ring.Node
		lost bool
		want pace.JobKind
	}{
		{"lost owner", ring.Node{Weight: 1}, true, pace.Recover},
		{"leaving owner", ring.Node{Weight: 1}, false, pace.Move},
		{"lost proxy", ring.Node{}, true, pace.Move},
	} {
		e := &topology.Epoch{
			Members:   []topology.Member{{Node: test.node}},
			Standings: []topology.Standing{{Leaving: true, Lost: test.lost}},
		}
		require.Equal(t, test.want, throttleCategory(e, false), test.name)
		require.Equal(t, pace.Recover, throttleCategory(e, true), test.name)
	}
}

// TestDensityEndsPartition: however small the pages or large the records, the pieces of a partition take
// only a few times as many pages as its records need.
func TestDensityEndsPartition(t *testing.T) {
	const tokens, records, heads = 1 << 52, 1000, 200
	for _, pageSize := range []uint64{1, 200, minSplitPageBytes, smallPageBytes, basePageBytes} {
		for _, recordSize := range []int{10, 1000, 1 << 20} {
			random, at := rand.New(rand.NewPCG(1, 2)), make([]uint64, records)
			for i := range at {
				at[i] = uint64(i)*(tokens/records) + random.Uint64N(tokens/records)
			}
			perPage := max(int(pageSize)/recordSize, 1)
			var d tokenDensityEstimator
			for lo, pages := uint64(0), 0; lo < tokens; pages++ {
				require.Less(t, pages, 10+4*records/perPage, "pages of %d bytes, records of %d", pageSize, recordSize)
				hi, n := d.estimatePageEnd(lo, tokens-1, pageSize), 0
				for n < min(perPage, len(at)) && at[n] <= hi {
					n++
				}
				at = at[n:]
				short := len(at) > 0 && at[0] <= hi
				if short {
					hi = at[0] - 1
				}
				d.addPageSample(hi+1-lo, uint64(heads+n*recordSize), pageSize, short)
				lo = hi + 1
			}
		}
	}
}
