package table

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
)

// MayContain and MemoryBytes are for a Reader that Open gave.
func (r *Reader) MayContain(token uint64) bool {
	return r.meta.MinToken <= token && token <= r.meta.MaxToken && r.filter.MayContain(token)
}

func (r *Reader) MemoryBytes() int64 { return r.Bytes() + r.FilterBytes(FilterParts) + r.IndexBytes() }

// blockEach gives records that fill a block each of the smallest size, for some pages.
func blockEach(token func(i int) uint64) (recs []base.Record) {
	for i := range 3*pageBlocks + 17 {
		recs = append(recs, base.Record{Token: token(i), Key: fmt.Append(nil, i), Kind: base.Value, Value: make([]byte, minBlockBytes)})
	}
	return sortRecords(recs)
}

// TestPages: without its index in memory a table gives the same, also where one token goes on
// over pages, or begins one.
func TestPages(t *testing.T) {
	for name, token := range map[string]func(int) uint64{
		"hashes":     func(i int) uint64 { return base.MixToken(uint64(i)) },
		"one token":  func(int) uint64 { return 7 },
		"few tokens": func(i int) uint64 { return uint64(i/100) << 40 },
		"page each":  func(i int) uint64 { return math.MaxUint64 - 6 + uint64(i/pageBlocks)*2 },
	} {
		t.Run(name, func(t *testing.T) {
			recs := blockEach(token)
			whole := open(t, WriterOptions{BlockBytes: minBlockBytes}, recs)
			defer whole.Close()
			require.Len(t, whole.pages.sum, 4)
			paged := whole.Reader(whole.f, nil)
			require.NoError(t, paged.Verify(nil))
			var s Scratch
			for i := range recs {
				r := &recs[i]
				got, ok, err := paged.Get(r.Token, r.Key, &s)
				require.True(t, ok && err == nil, "%d: %v", i, err)
				requireSame(t, recs[i:i+1], []base.Record{got})
				_, ok, err = paged.Get(r.Token+uint64(i%3)-1, []byte("absent"), &s)
				require.True(t, !ok && err == nil, "%d: %v", i, err)
			}
			requireSame(t, recs, collect(t, &paged, 0, math.MaxUint64))
			random := rand.New(rand.NewPCG(1, 1))
			bound := func() uint64 { // near the border of a page
				return recs[max(random.IntN(4)*pageBlocks+random.IntN(3)-1, 0)].Token + random.Uint64N(3) - 1
			}
			for range 100 {
				lo, hi := bound(), bound()
				requireSame(t, collect(t, whole, lo, hi), collect(t, &paged, lo, hi))
			}
		})
	}
}

// TestDamagedPage: an index that changes after the outline was read gives an error, never
// another record or none.
func TestDamagedPage(t *testing.T) {
	recs := blockEach(func(i int) uint64 { return base.MixToken(uint64(i)) })
	f, m := build(t, WriterOptions{BlockBytes: minBlockBytes}, recs)
	good := bytesOf(t, f)
	before := offheap.AllocatedBytes()
	o, err := ReadTopIndex(f, m, nil)
	require.NoError(t, err)
	require.Equal(t, before, offheap.AllocatedBytes())
	for page := range o.pages.sum {
		for at := o.pages.at[page]; at < o.pages.at[page+1]; at += 37 {
			bad := bytes.Clone(good)
			bad[o.foot.index+uint64(at)] ^= 1
			r, want := o.Reader(readOnly{b: bad}, nil), recs[page*pageBlocks+5]
			_, _, err := r.Get(want.Token, want.Key, new(Scratch))
			require.ErrorIs(t, err, base.ErrCorrupt)
			it := r.Iter(want.Token, want.Token)
			require.False(t, it.Next())
			require.ErrorIs(t, it.Close(), base.ErrCorrupt)
		}
	}
}
