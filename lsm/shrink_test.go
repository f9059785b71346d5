package lsm

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

// putLarge writes so many values of 10 kB that do not compress, to a number of keys in turn.
func putLarge(t *testing.T, tree *Tree, values, keys int) {
	random, value := rand.NewChaCha8([32]byte{}), make([]byte, 10_000)
	for i := range values {
		random.Read(value)
		require.NoError(t, tree.Put(key(i%keys), value))
	}
}

func TestShrinksAtRest(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	garbage := map[string]func(*testing.T, *Tree){
		"overwritten": func(t *testing.T, tree *Tree) { putLarge(t, tree, 1200, 10) },
		"deleted": func(t *testing.T, tree *Tree) {
			putLarge(t, tree, 1200, 1200)
			require.NoError(t, tree.Flush())
			for i := 10; i < 1200; i++ {
				require.NoError(t, tree.Delete(key(i)))
			}
		},
	}
	for name, write := range garbage {
		for policy, most := range map[SyncPolicy]int64{SyncAlways: 5 << 20, SyncNever: 15 << 20} {
			t.Run(fmt.Sprint(name, "/", policy), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := vfs.NewMem(1)
					tree := open(t, &Options{FS: disk, Sync: policy, MemtableBytes: 32 << 20})
					defer tree.Close()
					write(t, tree)
					time.Sleep(2 * time.Minute)
					require.Less(t, disk.Used(), most)
					require.Less(t, tree.active.Load().Bytes()+tree.memory.IdleBytes(), int64(1<<20))

					flushed := tree.flushed.Load()
					time.Sleep(5 * time.Minute)
					require.Equal(t, flushed, tree.flushed.Load(), "it shrinks once")
					_, found, err := tree.Get(key(9))
					require.True(t, found)
					require.NoError(t, err)
					require.NoError(t, tree.Close())
					require.Less(t, disk.Used(), int64(2<<20))
				})
			})
		}
	}
}

func TestReadingRunsWriteLittle(t *testing.T) {
	for _, values := range []int{20, 200, 600} {
		synctest.Test(t, func(t *testing.T) {
			var written atomic.Int64
			o := &Options{MemtableBytes: 64 << 20, FS: vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
				if op.Kind == vfs.OpWrite {
					written.Add(op.Len)
				}
				return nil
			})}
			tree := open(t, o)
			putLarge(t, tree, values, values)
			require.NoError(t, tree.Close())
			for range maxSegments + 2 {
				written.Store(0)
				tree = open(t, o)
				require.Zero(t, tree.stats.replayedBytes.Load()>>10)
				_, found, err := tree.Get(key(values - 1))
				require.True(t, found)
				require.NoError(t, err)
				require.NoError(t, tree.Close())
				require.Less(t, written.Load(), int64(32<<10))
			}
		})
	}
}

func TestFewKeysTakeLittleMemory(t *testing.T) {
	tree := open(t, &Options{FS: vfs.NewMem(1), MemtableBytes: 64 << 20})
	defer tree.Close()
	for i := range 1000 {
		require.NoError(t, tree.Put(key(i), make([]byte, 100)))
	}
	require.Less(t, tree.active.Load().Bytes(), int64(1<<20))
}
