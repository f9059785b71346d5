package lsm

import (
	"bytes"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// TestStubsChangeNoAnswer is like TestCachedTwin, with values on both sides of the cache's size limit, and crashes.
func TestStubsChangeNoAnswer(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	stubs := 0
	var purged uint64
	for seed := range sized[uint64](500, 20, 4) {
		w, err := newTwins(seed)
		require.NoError(t, err)
		w.from.keys = 1
		w.from.value = 24_000
		for i := range 300 {
			if w.r.IntN(8) == 0 {
				w.writeSibling()
			}
			require.Empty(t, w.step(), "seed %d", seed)
			key := []byte("any-000")
			if r, ok := w.tree[0].cache.Get(Token(key), key, nil); ok && isStub(&r) {
				// A stale stub changes an answer only if the runs are in an unlucky order, so check the stub itself.
				whole, _, err := w.tree[1].Read(key)
				require.NoError(t, err)
				require.Equal(t, encodeWithoutValues(whole.Value), r.Value, "seed %d", seed)
				stubs++
			}
			if i%100 == 50 && !w.options[0].Sync.async {
				require.NoError(t, w.crashAndReopen())
			}
		}
		purged += w.tree[0].Metrics().Purged
		w.both((*Tree).Close)
	}
	t.Logf("%d steps ended with a stub, %d records purged", stubs, purged)
	require.Positive(t, stubs)
	require.Positive(t, purged)
}

// writeSibling adds a causal write, since few of the writer's own records are causal.
func (w *twins) writeSibling() {
	w.from.stamp++
	plain := w.from.plain("any", vclock.Dot{Stamp: 100 + w.from.stamp})
	r := w.from.sibling(&plain)
	w.from.old = append(w.from.old, r)
	w.both(func(t *Tree) error { return t.Apply([]Record{r}) })
}

func (w *twins) crashAndReopen() error {
	for i := range w.disk {
		w.disk[i] = w.disk[i].Crash(w.r.Uint64())
	}
	w.both((*Tree).Close)
	w.options[0].FS = vfs.Faulty(w.disk[0], w.interrupt)
	w.options[1].FS = w.disk[1]
	return w.open()
}

func TestLargeCausalRecordIsNotReadFromOldTables(t *testing.T) {
	o := small(vfs.NewMem(1))
	o.pick = neverPick
	tree := open(t, o)
	defer tree.Close()
	key := []byte("key")
	write := func(set vclock.Set, dot vclock.Dot) vclock.Set {
		set = set.Write(set.History, vclock.Sibling{Dot: dot, Value: bytes.Repeat([]byte{byte(dot.Stamp)}, 17_000)})
		require.NoError(t, tree.Apply([]Record{{Token: Token(key), Key: key, Kind: Causal, Value: vclock.AppendSet(nil, set)}}))
		return set
	}
	tableReadsToFind := func(want vclock.Set) uint64 {
		before := tree.Metrics().TableReads
		r, _, err := tree.Read(key)
		require.NoError(t, err)
		require.True(t, bytes.Equal(vclock.AppendSet(nil, want), r.Value))
		return tree.Metrics().TableReads - before
	}

	var set vclock.Set
	for stamp := range uint64(4) {
		set = write(set, vclock.Dot{Stamp: 10 + stamp, Actor: 5})
		require.NoError(t, tree.Flush())
	}
	require.EqualValues(t, 4, tableReadsToFind(set), "the first read searches each run")
	require.EqualValues(t, 1, tableReadsToFind(set), "the newest run matches the stub")
	set = write(set, vclock.Dot{Stamp: 20, Actor: 5})
	require.EqualValues(t, 0, tableReadsToFind(set), "the memtable matches the stub")

	// An old sibling that arrives late lands in the last run of the search.
	require.NoError(t, tree.Flush())
	late := write(vclock.Set{}, vclock.Dot{Stamp: 1, Actor: 6})
	require.NoError(t, tree.Flush())
	set = vclock.Join(set, late)
	require.Len(t, set.Siblings, 2)
	for range 2 {
		require.EqualValues(t, 6, tableReadsToFind(set))
	}
}

func TestPurgeEvictsAStub(t *testing.T) {
	o := small(vfs.NewMem(1))
	o.pick = neverPick
	o.Horizon = func(uint64) vclock.Dot { return vclock.Dot{Stamp: math.MaxUint64} }
	tree := open(t, o)
	defer tree.Close()
	key := []byte("key")
	largeDelete := vclock.Sibling{Dot: vclock.Dot{Stamp: 10, Actor: 5}, Tombstone: true, Value: make([]byte, 17_000)}
	set := vclock.Set{}.Write(vclock.History{}, largeDelete)
	require.NoError(t, tree.Apply([]Record{{Token: Token(key), Key: key, Kind: Causal, Value: vclock.AppendSet(nil, set)}}))
	require.NoError(t, tree.Flush())
	_, _, err := tree.Read(key)
	require.NoError(t, err)
	cached, _ := tree.cache.Get(Token(key), key, nil)
	require.True(t, isStub(&cached))

	require.NoError(t, tree.Compact(t.Context()))
	require.EqualValues(t, 1, tree.Metrics().Purged)
	require.Zero(t, tree.Metrics().CacheRecords)
}
