package lsm

import (
	"encoding/binary"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/diskhealth"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// A tableLayout holds the offsets of a table's sections.
type tableLayout struct{ filter, index, size int64 }

func layoutOf(t *testing.T, disk *vfs.Mem, name string) tableLayout {
	f, err := disk.Open(name)
	require.NoError(t, err)
	defer f.Close()
	size, err := f.Size()
	require.NoError(t, err)
	var footer [16]byte
	_, err = f.ReadAt(footer[:], size-40)
	require.NoError(t, err)
	return tableLayout{int64(binary.LittleEndian.Uint64(footer[:])), int64(binary.LittleEndian.Uint64(footer[8:])), size}
}

func touches(op vfs.Op, off int64) bool { return op.Off <= off && off < op.Off+op.Len }

// TestGiveUpBadBlocks checks that a bad sector costs only its block, and that other failures change nothing.
func TestGiveUpBadBlocks(t *testing.T) {
	inBlock := func(op vfs.Op, l tableLayout) bool { return touches(op, l.filter/2) }
	inFilter := func(op vfs.Op, l tableLayout) bool { return touches(op, l.filter+1) }
	inIndex := func(op vfs.Op, l tableLayout) bool { return touches(op, l.index+1) }
	failures := 0
	for name, test := range map[string]struct {
		fails                func(vfs.Op, tableLayout) bool
		reopens, drops, kept bool
		lostRanges           int
	}{
		"a block":                   {fails: inBlock, lostRanges: 1},
		"a block, after a drop":     {fails: inBlock, drops: true, lostRanges: 1},
		"the filter":                {fails: inFilter, reopens: true},
		"the header":                {fails: func(op vfs.Op, _ tableLayout) bool { return op.Off == 0 }},
		"the index, while cached":   {fails: inIndex},
		"the index, after a reopen": {fails: inIndex, reopens: true, kept: true},
		"the whole file":            {fails: func(vfs.Op, tableLayout) bool { return true }, kept: true},
		"half of the file":          {fails: func(op vfs.Op, l tableLayout) bool { return op.Off > l.size/2 }, kept: true},
		"two blocks": {lostRanges: 2, fails: func(op vfs.Op, l tableLayout) bool {
			return touches(op, 100) || touches(op, l.filter-1)
		}},
		"a block, only once": {kept: true, fails: func(op vfs.Op, l tableLayout) bool {
			if inBlock(op, l) && op.Len < 8<<10 {
				failures++
				return failures <= 2 // Each read is tried twice.
			}
			return inBlock(op, l)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				failures = 0
				disk := vfs.NewMem(1)
				var broken atomic.Bool
				var bad string
				var layout tableLayout
				o := isolating(vfs.Faulty(disk, func(op vfs.Op) error {
					if broken.Load() && op.Kind == vfs.OpRead && op.Name == bad && test.fails(op, layout) {
						return syscall.EIO
					}
					return nil
				}))
				o.Slices = 1
				o.MemtableBytes = 4 << 20
				o.CacheBytes = 16 << 20
				o.maxTableBytes = maxTableBytes
				o.pick = neverPick
				tree := open(t, o)
				c := content{}
				random := rand.NewChaCha8([32]byte{})
				for i := range 300 {
					value := make([]byte, 1000)
					random.Read(value)
					require.NoError(t, tree.Put(key(i), value))
					c[string(key(i))] = string(value)
				}
				require.NoError(t, tree.Flush())
				bad = filesOf(t, disk, "db", ".table")[0]
				layout = layoutOf(t, disk, bad)
				if test.drops {
					require.NoError(t, tree.DropRange(0, math.MaxUint64/4))
					for k := range c {
						if Token([]byte(k)) <= math.MaxUint64/4 {
							delete(c, k)
						}
					}
				}
				if test.reopens {
					require.NoError(t, tree.Close())
					tree = open(t, o)
				}
				watch := diskhealth.Watch(tree, func() {}).(diskWatch)
				broken.Store(true)
				require.Error(t, tree.Scrub(t.Context()))
				err := watch.GiveUpBadBlocks(watch.Report().Unreadable[0])
				broken.Store(false)
				require.Equal(t, test.kept, err != nil, "%v", err)
				require.Equal(t, test.kept, len(watch.Report().Unreadable) > 0)

				for range 2 {
					require.Len(t, tree.Damaged(), test.lostRanges)
					require.LessOrEqual(t, c.truthful(t, name, tree), 6*test.lostRanges)
					records := 0
					for r, err := range tree.Salvage(0, math.MaxUint64) {
						require.NoError(t, err)
						require.Equal(t, c[string(r.Key)], string(r.Value))
						records++
					}
					require.LessOrEqual(t, len(c)-records, 5*test.lostRanges)
					require.NoError(t, tree.Close())
					tree = open(t, o)
				}
				require.NoError(t, tree.Close())
				require.Len(t, filesOf(t, disk, "db", ".table"), 1)
				if !test.kept {
					bad += base.DamagedSuffix
				}
				_, err = disk.Stat(bad)
				require.NoError(t, err)
			})
		})
	}
}
