package lsm

import (
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

func TestExactNewer(t *testing.T) {
	dot := func(stamp, actor uint64) vclock.Dot { return vclock.Dot{Stamp: stamp, Actor: actor} }
	plain := func(key string, stamp uint64) Record { // the keys share a token, and so a table
		return Record{Token: 1, Key: []byte(key), Min: dot(stamp, 1), Max: dot(stamp, 1), Kind: Value}
	}
	causal := func(d vclock.Dot) Record {
		set, _ := vclock.Set{}.Replace(vclock.Version{}, vclock.Sibling{Dot: d})
		return Record{Token: 1, Key: []byte("key"), Kind: Causal, Value: vclock.AppendSet(nil, set)}
	}
	for name, c := range map[string]struct {
		held, write Record
		want        vclock.Dot
	}{
		"only another key is newer":     {plain("key", 10), plain("key", 20), vclock.Dot{}},
		"the key is":                    {plain("key", 30), plain("key", 20), dot(30, 1)},
		"a sibling above a plain write": {causal(dot(30, 2)), plain("key", 20), dot(30, 2)},
		"a sibling beside a causal one": {causal(dot(30, 2)), causal(dot(20, 3)), vclock.Dot{}},
		"a later one of its actor":      {causal(dot(30, 3)), causal(dot(20, 3)), dot(30, 3)},
		"a plain write above it":        {plain("key", 30), causal(dot(20, 3)), dot(30, 1)},
	} {
		for _, policy := range []SyncPolicy{SyncAlways, SyncNever} {
			for _, flushed := range []bool{false, true} {
				o := small(vfs.NewMem(1))
				o.Sync = policy
				tree := open(t, o)
				require.NoError(t, tree.Apply([]Record{c.held, plain("other", 40)}))
				if flushed {
					require.NoError(t, tree.Flush())
				}
				batch := []Record{c.write}
				batch[0].Exact = true
				if flushed {
					tried, _ := tree.TryApply(batch)
					require.False(t, tried, "%s: it would wait for the disk", name)
				}
				require.NoError(t, tree.Apply(batch))
				require.Equal(t, c.want, batch[0].Newer, "%s, %v, flushed %v", name, policy, flushed)
				require.NoError(t, tree.Close())
			}
		}
	}
}

// TestExactNewerFromTheCache: the log does not wait for a table if the writer has just read the key.
func TestExactNewerFromTheCache(t *testing.T) {
	record := func(key string, stamp uint64) Record {
		dot := vclock.Dot{Stamp: stamp, Actor: 1}
		return Record{Token: 1, Key: []byte(key), Min: dot, Max: dot, Kind: Value, Exact: true}
	}
	var reads atomic.Int64
	tree := open(t, &Options{FS: countingTableReads(&reads), MemoryBytes: 4 << 20})
	defer func() { require.NoError(t, tree.Close()) }()
	require.NoError(t, tree.Apply([]Record{record("key", 10), record("other", 30)}))
	require.NoError(t, tree.Flush())
	_, found, err := tree.ReadToken(1, []byte("key"))
	require.NoError(t, err)
	require.True(t, found)

	reads.Store(0)
	batch := []Record{record("key", 20)}
	require.NoError(t, tree.Apply(batch))
	require.Zero(t, batch[0].Newer)
	require.Zero(t, reads.Load())
}

// TestEstimatedNewer checks that Apply says so if an unreadable table keeps it from finding the exact newer write.
func TestEstimatedNewer(t *testing.T) {
	plain := func(key string, stamp uint64) Record {
		dot := vclock.Dot{Stamp: stamp, Actor: 1}
		return Record{Token: 1, Key: []byte(key), Min: dot, Max: dot, Kind: Value, Exact: true}
	}
	set, _ := vclock.Set{}.Replace(vclock.Version{}, vclock.Sibling{Dot: vclock.Dot{Stamp: 20, Actor: 2}})
	causal := Record{Token: 1, Key: []byte("key"), Kind: Causal, Value: vclock.AppendSet(nil, set), Exact: true}
	for name, write := range map[string]Record{"plain": plain("key", 20), "causal": causal} {
		for _, policy := range []SyncPolicy{SyncAlways, SyncNever} {
			var unreadable atomic.Bool
			o := small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && unreadable.Load() {
					return syscall.EIO
				}
				return nil
			}))
			o.Sync = policy
			o.CacheBytes = -1
			tree := open(t, o)
			require.NoError(t, tree.Apply([]Record{plain("key", 10), plain("other", 40)}))
			require.NoError(t, tree.Flush())

			batch := []Record{write}
			unreadable.Store(true)
			require.NoError(t, tree.Apply(batch))
			require.EqualValues(t, 40, batch[0].Newer.Stamp, "%s, %v", name, policy)
			require.True(t, batch[0].Estimated, "%s, %v", name, policy)

			unreadable.Store(false)
			require.NoError(t, tree.Apply(batch))
			require.Zero(t, batch[0].Newer, "%s, %v", name, policy)
			require.False(t, batch[0].Estimated, "%s, %v", name, policy)
			require.NoError(t, tree.Close())
		}
	}
}
