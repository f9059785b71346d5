//go:build system || invariants

package integration_test

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// With unlimited time, a sample reads all blocks of this tree, and must then agree with a scan.
func TestSampleCountsEachKeyOnce(t *testing.T) {
	records := func(every int, kind lsm.Kind, age time.Duration, value []byte) (all []lsm.Record) {
		dot := vclock.Dot{Stamp: vclock.NewStamp(time.Now().Add(-age)), Actor: 1 << 40}
		for i := 0; i < 20_000; i += every {
			key := []byte(strconv.Itoa(i))
			all = append(all, lsm.Record{Token: lsm.Token(key), Key: key, Min: dot, Max: dot, Kind: kind, Value: value})
		}
		slices.SortFunc(all, func(a, b lsm.Record) int { return cmp.Compare(a.Token, b.Token) })
		return all
	}
	// siblings returns causal writes that have seen no other write, so the sampler must merge them with the others.
	siblings := func(every int, age time.Duration) []lsm.Record {
		all := records(every, lsm.Causal, age, nil)
		dot := all[0].Max
		dot.Actor += uint64(every)
		set := vclock.Set{}.Write(vclock.History{}, vclock.Sibling{Dot: dot, Value: zeroBytes[:every]})
		for i := range all {
			all[i].Value = vclock.AppendSet(nil, set)
			all[i].Min = dot
			all[i].Max = dot
		}
		return all
	}
	for _, memory := range []int64{512 << 10, 64 << 20} { // The first is too small for the indexes.
		synctest.Test(t, func(t *testing.T) {
			keepHistory := func(uint64) vclock.Dot { return vclock.Dot{} }
			tree := must(lsm.Open("d", &lsm.Options{FS: vfs.NewMem(1), MemoryBytes: memory, Horizon: keepHistory}))
			defer tree.Close()
			copies := records(7, lsm.Value, time.Hour, zeroBytes[:2500])
			for _, run := range [][]lsm.Record{
				records(1, lsm.Value, time.Hour, zeroBytes[:2500]), copies, records(11, lsm.Value, time.Minute, zeroBytes[:9]),
				siblings(13, 10*time.Minute), siblings(17, 30*time.Minute),
			} {
				require.NoError(t, tree.Ingest(slices.Values(run)))
			}
			require.NoError(t, tree.Apply(copies[:5]))
			require.NoError(t, tree.Apply(siblings(100, 20*time.Minute)))
			require.NoError(t, tree.Apply(records(300, lsm.Tombstone, time.Second, nil)))
			const last = math.MaxUint64 / 10 * 9
			var want, got int64
			for r, err := range tree.Scan(0, last) {
				require.NoError(t, err)
				want += int64(len(r.Value))
			}
			strata := 0
			require.NoError(t, tree.Sample(t.Context(), lsm.Sample{
				Ranges:     func(yield func(lo, hi uint64) bool) { yield(0, last) },
				Visit:      func(r *lsm.Record, weight int64) { got += weight * int64(len(r.Value)) },
				EndStratum: func(float64) { strata++ },
			}))
			require.Greater(t, strata, 1)
			require.Equal(t, want, got)
			require.Equal(t, memory < 1<<20, tree.Metrics().PageReads > 0)
		})
	}
}
