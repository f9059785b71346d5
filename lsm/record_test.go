package lsm

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// mess does something to the tree that must not change what it holds.
func mess(t testing.TB, r *rand.Rand, tree *Tree, o *Options) *Tree {
	switch r.IntN(12) {
	case 0:
		require.NoError(t, tree.Compact(context.Background()))
	case 1:
		require.NoError(t, tree.Close())
		return open(t, o)
	case 2, 3, 4:
		require.NoError(t, tree.Flush())
	}
	return tree
}

// deliver applies records in some order, a part of them twice, and messes with the tree
// meanwhile.
func deliver(t testing.TB, r *rand.Rand, tree *Tree, o *Options, records []Record) *Tree {
	all := append(slices.Clone(records), records[:r.IntN(len(records))]...)
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for len(all) > 0 {
		n := min(1+r.IntN(8), len(all))
		require.NoError(t, tree.Apply(slices.Clone(all[:n])))
		all = all[n:]
		tree = mess(t, r, tree, o)
	}
	return tree
}

// TestAnyOrder applies one set of records in different orders, some of them
// several times, over different flushes, compactions and reopenings: every tree
// ends up the same (invariant I2), and a full compaction makes the same bytes of it.
func TestAnyOrder(t *testing.T) {
	runs := sized[uint64](500, 12, 4)
	for seed := range runs {
		from := newWriter(seed, 5, 30)
		var records []Record
		for range 150 {
			if r := from.record(); r.Max.Actor != LocalActor { // those come in order
				records = append(records, r)
			}
		}
		want := model{}.with(records)
		// After Compact: the same whatever the history.
		var tables []manifest.Table
		var files [][]byte
		for order := range uint64(2) {
			r := rand.New(rand.NewPCG(seed, order))
			disk := vfs.NewMem(seed)
			o := small(disk)
			o.Sync = []SyncPolicy{SyncAlways, SyncNever}[r.IntN(2)]
			tree := deliver(t, r, open(t, o), o, records)
			want.require(t, tree)
			require.NoError(t, tree.Compact(context.Background()))
			want.require(t, tree)
			var found []manifest.Table
			var contents [][]byte
			for f := range tree.version.Load().tables() {
				same := f.Table
				same.ID, same.Run, same.Hash = 0, 0, 0
				found = append(found, same)
				contents = append(contents, numberless(contentOf(t, disk, f.name())))
			}
			if order == 0 {
				tables, files = found, contents
			}
			require.Equal(t, tables, found)
			require.Equal(t, len(files), len(contents))
			for i := range files {
				require.True(t, bytes.Equal(files[i], contents[i]), "seed %d, table %d", seed, i)
			}
			require.NoError(t, tree.Close())
		}
	}
}

// TestAnyOrderBehindHorizon has a horizon pass half of the records before the others
// come. Of what is dead some trees have then less than others; readers see the same.
func TestAnyOrderBehindHorizon(t *testing.T) {
	for seed := range sized[uint64](500, 20, 5) {
		from := newWriter(seed, 5, 30)
		var records []Record
		for range 150 {
			if r := from.record(); r.Max.Actor != LocalActor {
				records = append(records, r)
			}
		}
		want := model{}.with(records)
		slices.SortStableFunc(records, func(a, b Record) int { return a.Min.Compare(b.Min) })
		half := len(records) / 2
		for order := range uint64(2) {
			r := rand.New(rand.NewPCG(seed, order))
			var horizon atomic.Pointer[vclock.Dot]
			horizon.Store(&vclock.Dot{})
			o := small(vfs.NewMem(seed))
			o.Horizon = func(uint64) vclock.Dot { return *horizon.Load() }
			tree := deliver(t, r, open(t, o), o, records[:half])
			horizon.Store(&records[half-1].Min)
			tree = deliver(t, r, tree, o, records[half:])
			require.NoError(t, tree.Compact(context.Background()))
			requireLive(t, want, tree, seed)
			require.NoError(t, tree.Close())
		}
	}
}

// numberless clears the number of a table in its bytes, and the checksums, which
// depend on it: they verify, or the tree would not have been read.
func numberless(b []byte) []byte {
	offset := func(at int) int { return int(binary.LittleEndian.Uint64(b[at:])) }
	footer := len(b) - 40
	index, properties := offset(footer+8), offset(footer+16)
	ends := []int{base.HeaderBytes, index, properties, footer, footer + 36}
	s := b[index:]
	uvarint := func() int {
		v, n := binary.Uvarint(s)
		s = s[n:]
		return int(v)
	}
	end := base.HeaderBytes
	for range uvarint() {
		uvarint() // the first token
		end += uvarint()
		ends = append(ends, end)
	}
	for _, end := range ends {
		clear(b[end-4 : end])
	}
	clear(b[16:24])
	clear(b[properties:][:8])
	clear(b[footer+24:][:8]) // the hash of all before it
	return b
}

// TestPurge lets a horizon follow behind records that arrive in any order, in a
// tree that flushes and compacts at random. What a reader sees must stay that of
// the join of everything, although tombstones vanish (invariant I5). The space
// is that of a search over models of the rules.
func TestPurge(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	runs := sized[uint64](2000, 20, 5)
	var purged uint64
	for seed := range runs {
		r := rand.New(rand.NewPCG(seed, 2))
		from := newWriter(seed, 3, 10)
		var horizon atomic.Uint64 // the stamp; records above it may still arrive
		o := small(vfs.NewMem(seed))
		// Any tables may be compacted at any time, alone or together.
		o.pick = randomPick(seed)
		o.maxTableBytes = 1 // a table for each token
		o.Horizon = func(uint64) vclock.Dot { return vclock.Dot{Stamp: horizon.Load(), Actor: math.MaxUint64} }
		tree := open(t, o)
		m := model{}
		var pending []Record
		arrive := func(rec Record) {
			rec = straggle(rec, m[string(rec.Key)], horizon.Load())
			if rec.Kind == 0 {
				return
			}
			b := []Record{rec}
			m = m.with(b)
			require.NoError(t, tree.Apply(b))
		}
		for range 120 {
			rec := from.record()
			if rec.Max.Actor != LocalActor {
				pending = append(pending, rec)
			}
			if n := len(pending); n > 0 && r.IntN(2) == 0 {
				i := r.IntN(n)
				arrive(pending[i])
				pending = slices.Delete(pending, i, i+1)
			}
			if r.IntN(10) == 0 {
				h := horizon.Load() + uint64(r.IntN(60))
				pending = slices.DeleteFunc(pending, func(rec Record) bool {
					if rec.Min.Stamp <= h {
						arrive(rec)
					}
					return rec.Min.Stamp <= h
				})
				horizon.Store(max(horizon.Load(), h))
			}
			purged += tree.stats.purged.Swap(0)
			wake(tree.compactSignal)
			tree = mess(t, r, tree, o)
			requireLive(t, m, tree, seed)
		}
		require.NoError(t, tree.Close())
	}
	require.Positive(t, purged)
	t.Logf("%d records purged", purged)
}

// TestValueBeforeHorizon: while a compaction judges a tombstone, the last older value
// arrives and the horizon passes both. The tombstone stays, whatever was looked at
// before that (invariant I5).
func TestValueBeforeHorizon(t *testing.T) { valueBeforeHorizon(t) }

func valueBeforeHorizon(t testing.TB) {
	for look := int64(1); ; look++ { // at the horizon, during which that happens
		var armed atomic.Bool
		var looks atomic.Int64
		var horizon atomic.Uint64
		var tree *Tree
		applied := make(chan error, 1)
		apply := func(kind Kind, stamp uint64) error {
			d := vclock.Dot{Stamp: stamp, Actor: 1}
			return tree.Apply([]Record{{Token: Token(key(1)), Key: key(1), Kind: kind, Min: d, Max: d}})
		}
		o := small(vfs.NewMem(1))
		o.pick = neverPick
		o.Horizon = func(uint64) vclock.Dot {
			if armed.Load() && looks.Add(1) == look {
				err := apply(Value, 3)
				horizon.Store(10)
				applied <- err // require would end a goroutine of the tree
			}
			return vclock.Dot{Stamp: horizon.Load(), Actor: math.MaxUint64}
		}
		tree = open(t, o)
		defer tree.Close()
		require.NoError(t, apply(Tombstone, 5))
		require.NoError(t, tree.Flush())
		armed.Store(true)
		require.NoError(t, tree.Compact(t.Context()))
		// The tree also looks in the background. No later look writes, and one that
		// has begun to must end before Close.
		reached := looks.Swap(look) >= look
		if reached {
			require.NoError(t, <-applied)
		}
		_, ok, err := tree.Get(key(1))
		require.NoError(t, err)
		require.False(t, ok, "a deleted key is back after look %d", look)
		require.NoError(t, tree.Close())
		if !reached {
			return
		}
	}
}

// straggle does what a replica does with a record that holds dots behind the
// horizon: those that are not alive here were superseded. Here is what it holds.
func straggle(r Record, here vclock.Set, horizon uint64) Record {
	if r.Min.Stamp > horizon {
		return r
	}
	s := setOf(&r)
	s.Siblings = slices.DeleteFunc(slices.Clone(s.Siblings), func(b vclock.Sibling) bool {
		return b.Dot.Stamp <= horizon && !slices.ContainsFunc(here.Siblings, func(c vclock.Sibling) bool { return c.Dot == b.Dot })
	})
	if len(s.Siblings) == 0 {
		return Record{}
	}
	return Record{Token: r.Token, Key: r.Key, Kind: Causal, Value: vclock.AppendSet(nil, s)}
}

func requireLive(t testing.TB, m model, tree *Tree, seed uint64) {
	t.Helper()
	live := func(s vclock.Set) string {
		out := ""
		for _, b := range s.Siblings {
			if !b.Tombstone && (b.Deadline == 0 || b.Deadline > 1<<40) {
				out += fmt.Sprintf("%v=%s ", b.Dot, b.Value)
			}
		}
		return out
	}
	for k, s := range m {
		r, ok, err := tree.Read([]byte(k))
		require.NoError(t, err)
		got := vclock.Set{}
		if ok {
			got = setOf(&r)
		}
		require.Equal(t, live(s), live(got), "seed %d, key %q", seed, k)
	}
}

// TestJoinTooLarge joins versions that no table could hold together: the same one
// stays whatever the order.
func TestJoinTooLarge(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	tree := open(t, small(vfs.NewMem(1)))
	large := func(actor uint64) Record {
		b := vclock.Sibling{Dot: vclock.Dot{Stamp: 5, Actor: actor}, Value: make([]byte, MaxValueBytes/2)}
		r := Record{Token: 1, Key: key(1), Kind: Causal, Value: vclock.AppendSet(nil, vclock.Set{}.Write(vclock.History{}, b))}
		require.NoError(t, tree.normalizeCausal(&r))
		return r
	}
	a, b := large(1), large(2)
	for _, r := range []Record{tree.mergeRecords(a, b), tree.mergeRecords(b, a)} {
		require.LessOrEqual(t, len(r.Value), MaxValueBytes)
		require.Equal(t, b.Max, r.Max)
	}
	require.Equal(t, uint64(2), tree.stats.joinLimits.Load())
	require.NoError(t, tree.Close())
}
