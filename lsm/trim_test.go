package lsm

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// incompressible gives n random bytes.
func incompressible(seed, n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8), byte(seed >> 16)}).Read(b)
	return b
}

// TestTrim: the space of a fifth of each table comes back without further writes, also
// after reopening and where no slice could be merged. Power cuts meanwhile lose nothing.
func TestTrim(t *testing.T) {
	for _, free := range []int64{1 << 30, 96 << 10} {
		synctest.Test(t, func(t *testing.T) {
			disk := vfs.NewMem(1)
			cuts := newCutter(disk, map[finding]bool{})
			o := small(vfs.Faulty(disk, cuts.cut))
			o.maxTableBytes = 64 << 10
			tree := open(t, o)
			c := content{}
			for i := range 500 {
				c[string(key(i))] = string(incompressible(i, 1000))
			}
			require.NoError(t, tree.Ingest(slices.Values(c.ordered(1))))
			before := tree.version.Load().bytes
			require.NoError(t, tree.DropRanges(scattered(12, 5)))
			require.NoError(t, tree.Close())
			tree = open(t, o)
			defer tree.Close()
			synctest.Wait()
			used := disk.Used()
			disk.SetCapacity(used + free)
			cuts.running.Store(true)
			time.Sleep(time.Minute)
			cuts.running.Store(false)
			require.Zero(t, len(tree.manifest.State().Dropped))
			require.Less(t, disk.Used()-tree.space.held.Load(), used-int64(before)/8)
			c = c.outside(12, 5)
			c.exactly(t, "trimmed", tree)
			require.NoError(t, tree.Close())
			for i := 0; i < len(cuts.mu.outcomes); i += sized(1, 1, 7) {
				cut := cuts.mu.outcomes[i]
				again := open(t, small(cut.disk))
				c.exactly(t, cut.at, again)
				require.NoError(t, again.Close())
			}
		})
	}
}

// TestDropWhenFull: a tree that refuses values can do all that giving data away takes,
// even if another program has used up the rest of the volume. To get the space back it needs
// room for one table, which the reserve of such a volume may not have.
func TestDropWhenFull(t *testing.T) {
	effort.Long(t)
	sweep(t)
	for _, policy := range []SyncPolicy{SyncAlways, SyncNever} {
		for _, brim := range []bool{false, true} {
			t.Run(fmt.Sprintf("%v/brim=%v", policy, brim), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := vfs.NewMem(1)
					disk.SetCapacity(64 << 20)
					tree := open(t, &Options{FS: disk, Sync: policy, MemtableBytes: 4 << 20})
					defer tree.Close()
					n := 0
					for refused := 0; refused < 3; n++ {
						err := tree.Put(key(n), incompressible(n, 8000))
						synctest.Wait()
						if refused++; err == nil {
							refused = 0
							continue
						}
						require.ErrorIs(t, err, ErrNoSpace)
						time.Sleep(surveyEvery)
					}
					if brim {
						disk.SetCapacity(disk.Used())
					}
					for i := range 48 {
						d := vclock.Dot{Stamp: 1}
						r := Record{Token: SystemToken, Key: key(i), Kind: Value, Min: d, Max: d, Value: incompressible(i, 50_000)}
						require.NoError(t, tree.ApplySync([]Record{r}), "record %d", i)
						time.Sleep(time.Second)
					}
					require.NoError(t, tree.RaiseFormat())
					require.NoError(t, tree.DropRanges(scattered(12, 4)))
					before := tree.version.Load().bytes
					disk.SetCapacity(64 << 20)
					time.Sleep(time.Minute)
					require.Less(t, tree.version.Load().bytes, before*82/100)
					require.NoError(t, tree.Put(key(n), nil))
				})
			})
		}
	}
}
