package memtable

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/base"
)

// TestCursorAgainstView: whatever was written since the order was made, a cursor gives what a view of
// the same instant has.
func TestCursorAgainstView(t *testing.T) {
	effort.SkipInQuickRun(t)
	for name, token := range spaces {
		t.Run(name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(1, 2))
			m, stamp, inOrder := newTable(1<<20), uint64(0), 0
			write := func(n int) {
				for range n {
					tk := token(rand.New(rand.NewPCG(r.Uint64N(2000), 0)))
					stamp++
					m.Apply(record(tk, fmt.Sprint(tk, "/", r.IntN(200)), stamp-r.Uint64N(2), fmt.Sprint(stamp)))
				}
			}
			write(3000)
			for round := range 60 {
				lo, hi := token(r), uint64(math.MaxUint64)
				if round%3 == 0 {
					hi = token(r)
				}
				c, v := m.Cursor(lo, hi), m.View(lo, hi)
				write([]int{0, 10, 100, 1500}[r.IntN(4)])
				var got base.Record
				n := min(v.Len(), []int{10, math.MaxInt}[round%2])
				for i := range n {
					require.True(t, c.Next(&got))
					if want := v.At(i); !sameRecord(&want, &got) || string(want.Key) != string(got.Key) {
						require.Equal(t, want, got)
					}
				}
				require.Equal(t, n < v.Len(), c.Next(&got))
				inOrder += min(c.cached.Len(), 1)
				c.Close()
				v.Close()
			}
			require.Greater(t, inOrder, 5)
		})
	}
}

// Wherever a large record is stored, it must lose to a later small one for its key.
func TestCursorFindsTheNewestOfMixedSizes(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	m := newTable(4 << 20)
	defer m.Free()
	for i := range uint64(3000) {
		m.Apply(record(i, "filler", 1, ""))
	}
	for stamp := uint64(2); stamp < 500; {
		m.buildSortCache()
		for range 20 {
			size := []int{1, 40_000}[r.IntN(2)]
			m.Apply(record(r.Uint64N(5), "key", stamp, strings.Repeat("v", size)))
			stamp++
		}
		c := m.Cursor(0, math.MaxUint32)
		require.NotZero(t, c.cached.Len(), "the cursor does not use the sort cache")
		var got base.Record
		for c.Next(&got) {
			want, _ := m.Get(got.Token, got.Key)
			if got.Max != want.Max {
				t.Fatalf("the cursor has %v for token %d, but the newest record is %v", got.Max, got.Token, want.Max)
			}
		}
		c.Close()
	}
}

// TestPagesSortLittle: reading a range a page at a time sorts each record a few times, not once for each page.
func TestPagesSortLittle(t *testing.T) {
	const keys, page = 50_000, 100
	for name, width := range map[string]uint64{"group": math.MaxUint32, "all": base.FirstSystemToken - 1} {
		t.Run(name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(1, 2))
			m, sorted := newTable(1<<24), 0
			for i := range keys {
				m.Apply(record(r.Uint64N(width), fmt.Sprint(i), 1, ""))
			}
			for lo, more := uint64(0), true; more; {
				before, c := m.sortCache.Load(), m.Cursor(lo, width)
				if sorted += c.fresh.Len(); m.sortCache.Load() != before {
					sorted += m.Count()
				}
				var got base.Record
				for i := 0; i < page && more; i++ {
					more = c.Next(&got)
				}
				c.Close()
				lo = got.Token + 1
				m.Apply(record(r.Uint64N(width), fmt.Sprint("new", lo), 1, ""))
			}
			require.Less(t, sorted, 6*keys)
		})
	}
}
