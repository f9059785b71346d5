package lsm

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// A strippingTree is a tree whose horizon and clock the test moves. Its values have a header of 3 bytes.
type strippingTree struct {
	*Tree
	horizon atomic.Uint64
	behind  atomic.Int64 // how far Options.Now is set back
}

func openStripping(t *testing.T) *strippingTree {
	s := &strippingTree{}
	var err error
	s.Tree, err = Open("d", &Options{FS: vfs.NewMem(1), Slices: 2,
		Now:           func() time.Time { return time.Now().Add(-time.Duration(s.behind.Load())) },
		Horizon:       func(uint64) vclock.Dot { return vclock.Dot{Stamp: s.horizon.Load()} },
		ExpiredBefore: func() int64 { return time.Now().UnixMilli() },
		HeaderBytes:   func(*Record) int { return 3 }})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func TestStrippedRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree, began := openStripping(t), time.Now()
		read := func(key string) Record {
			r, _, err := tree.Read([]byte(key))
			require.NoError(t, err)
			return r
		}
		putRandom(t, tree.Tree, "short", 100, time.Minute)
		putRandom(t, tree.Tree, "long", 100, time.Hour)
		whole := read("short")
		time.Sleep(2 * time.Minute)
		tree.horizon.Store(vclock.NewStamp(began.Add(time.Second)))
		require.NoError(t, tree.Compact(t.Context()))

		stripped := whole
		stripped.Value, stripped.Deadline = whole.Value[:3], -whole.Deadline
		require.Equal(t, stripped, read("short"), "the horizon has passed its dot, but not its deadline")
		require.Len(t, read("long").Value, 100)
		require.Equal(t, whole, tree.mergeRecords(whole, stripped))
		require.Equal(t, whole, tree.mergeRecords(stripped, whole))

		tree.behind.Store(int64(2 * time.Minute))
		_, found, err := tree.Get([]byte("short"))
		require.NoError(t, err)
		require.False(t, found, "the clock has gone back")

		tree.behind.Store(0)
		tree.horizon.Store(vclock.NewStamp(time.Now()))
		require.NoError(t, tree.Compact(t.Context()))
		require.Zero(t, read("short").Max)
	})
}

// TestStrippingAtRest: the space comes back although nobody writes and the horizon stands still.
func TestStrippingAtRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, size = 500, 4000
		tree := openStripping(t)
		for i := range keys {
			putRandom(t, tree.Tree, fmt.Sprintf("key%5d", i), size, time.Hour)
		}
		require.NoError(t, tree.Compact(t.Context()))
		time.Sleep(59 * time.Minute)
		require.Greater(t, int(tree.Metrics().TableBytes), keys*size)
		time.Sleep(2 * time.Minute)
		require.Less(t, int(tree.Metrics().TableBytes), keys*(8+3+40))
	})
}
