//go:build system || invariants

package integration_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSpaceComesBack: what was deleted, replaced or has expired is gone from the disk within a
// minute, though nobody writes any more, however large the values are. The log and the reserve
// keep the size that they had to have, which depends on the memory and not on the data.
func TestSpaceComesBack(t *testing.T) {
	const data = 5 << 20
	deleted := func(n, size int) func(*testing.T, *kvstore.DB) {
		return func(t *testing.T, db *kvstore.DB) {
			sim.FillWithIncompressibleValues(t, db, "k", data/size, size)
			for i := range n {
				require.NoError(t, db.Delete(t.Context(), fmt.Sprint("k", i)))
			}
		}
	}
	for _, c := range []struct {
		name   string
		memory int64
		write  func(t *testing.T, db *kvstore.DB)
		left   int64 // of data, beside what an empty node takes
	}{
		{"deleted", 1 << 20, deleted(data/10000, 10000), 0},
		{"half deleted", 1 << 20, deleted(data/10000/2, 10000), data / 2},
		{"replaced", 1 << 20, func(t *testing.T, db *kvstore.DB) {
			sim.FillWithIncompressibleValues(t, db, "k", data/10000, 10000)
			sim.FillWithIncompressibleValues(t, db, "k", data/10000, 10)
		}, 0},
		{"a few large values, deleted", 1 << 20, func(t *testing.T, db *kvstore.DB) {
			sim.FillWithIncompressibleValues(t, db, "small", 1000, 10)
			deleted(10, data/10)(t, db)
		}, 0},
		{"a few large values, expired", 1 << 20, func(t *testing.T, db *kvstore.DB) {
			sim.FillWithIncompressibleValues(t, db, "small", 1000, 10)
			sim.FillWithIncompressibleValues(t, db, "k", 10, data/10, kvstore.TTL(time.Second))
		}, 0},
		{"expired, beside some that have not", 1 << 20, func(t *testing.T, db *kvstore.DB) {
			sim.FillWithIncompressibleValues(t, db, "small", 100, 10, kvstore.TTL(10000*time.Hour))
			sim.FillWithIncompressibleValues(t, db, "k", data/10000, 10000, kvstore.TTL(time.Second))
		}, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem(1)
				db, err := kvstore.Open("d", &kvstore.Options{FS: disk, MemoryBytes: c.memory})
				require.NoError(t, err)
				defer db.Close()
				time.Sleep(time.Second)
				empty := disk.Used()
				c.write(t, db)
				time.Sleep(time.Minute)
				require.Less(t, disk.Used()-empty, c.left+data/8)
			})
		})
	}
}

// TestFullVolumeAlone: on a volume that a node without others has filled, everything can be read
// and deleted, key by key, also after it was closed or killed there. Then there is room again.
// Without syncs a delete may have to wait until a flush has given back a part of the log.
func TestFullVolumeAlone(t *testing.T) {
	effort.SkipInQuickRun(t)
	const volume = 8 << 20
	for _, policy := range []kvstore.SyncPolicy{kvstore.SyncAlways, kvstore.SyncNever} {
		for _, end := range []string{"goes on", "closed", "killed", "measured late"} {
			t.Run(fmt.Sprint(policy, " ", end), func(t *testing.T) {
				if effort.Race && (policy != kvstore.SyncNever || end != "killed") {
					t.Skip("one case shows the race detector all goroutines")
				}
				synctest.Test(t, func(t *testing.T) {
					disk := vfs.NewMem(1)
					disk.SetCapacity(volume)
					o := &kvstore.Options{FS: disk, MemoryBytes: 2 << 20, Sync: policy}
					if end == "measured late" {
						o.FS = slowGauge{disk, time.Now().Add(time.Second / 2)}
					}
					db, err := kvstore.Open("d", o)
					require.NoError(t, err)
					value, keys := make([]byte, 1000), 0
					put := func() error {
						rand.Read(value)
						_, err := db.Put(t.Context(), fmt.Sprint(keys), value)
						return err
					}
					for refused := 0; refused < 10; {
						if err = put(); err == nil {
							keys++
							continue
						}
						require.ErrorIs(t, err, kvstore.ErrNoSpace)
						require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
						refused++
						time.Sleep(time.Second)
					}
					require.Greater(t, keys, volume/len(value)/2)
					require.ErrorIs(t, db.Counter("c").Add(t.Context(), 1), kvstore.ErrNoSpace)
					switch end {
					case "closed":
						require.NoError(t, db.Close())
					case "killed":
						after := disk.CrashSynced()
						_ = db.Close()
						after.SetCapacity(volume)
						o.FS = after
					}
					if end == "closed" || end == "killed" {
						db, err = kvstore.Open("d", o)
						require.NoError(t, err)
					}
					defer func() { require.NoError(t, db.Close()) }()
					for i := range keys {
						key := fmt.Sprint(i)
						_, err := db.Get(t.Context(), key)
						if end != "killed" || policy == kvstore.SyncAlways {
							require.NoError(t, err)
						}
						err = db.Delete(t.Context(), key)
						for began := time.Now(); policy == kvstore.SyncNever && errors.Is(err, kvstore.ErrNoSpace) && time.Since(began) < 5*time.Second; {
							time.Sleep(100 * time.Millisecond)
							err = db.Delete(t.Context(), key)
						}
						require.NoError(t, err, key)
					}
					for began := time.Now(); ; time.Sleep(time.Second) {
						if err = put(); err == nil {
							break
						}
						require.Less(t, time.Since(began), time.Minute, "%v", err)
					}
				})
			})
		}
	}
}

// A slowGauge keeps the goroutine that watches the free space waiting while the volume fills, as a crowded machine does.
type slowGauge struct {
	vfs.FS
	until time.Time
}

func (s slowGauge) Free(dir string) (int64, error) {
	stack := make([]byte, 4<<10)
	if strings.Contains(string(stack[:runtime.Stack(stack, false)]), "roomLoop") {
		time.Sleep(time.Until(s.until))
	}
	return s.FS.Free(dir)
}

// TestOpenWithoutRoom: a node can be opened and read on a volume without a free block, though it
// has to draw new actors at each start, and writes go on when an administrator has made room.
func TestOpenWithoutRoom(t *testing.T) {
	for _, policy := range []kvstore.SyncPolicy{kvstore.SyncAlways, kvstore.SyncNever} {
		t.Run(fmt.Sprint(policy), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := vfs.NewMem(1)
				o := &kvstore.Options{FS: disk, MemoryBytes: 2 << 20, Sync: policy}
				db, err := kvstore.Open("d", o)
				require.NoError(t, err)
				sim.FillWithIncompressibleValues(t, db, "k", 1000, 1000)
				require.NoError(t, db.Counter("c").Add(t.Context(), 7))
				require.NoError(t, db.Close())
				for range 3 {
					for _, kept := range []string{"reserve", "room"} {
						_ = disk.Remove("d/data/" + kept)
					}
					disk.SetCapacity(disk.Used())
					db, err = kvstore.Open("d", o)
					require.NoError(t, err)
					for i := range 1000 {
						_, err := db.Get(t.Context(), fmt.Sprint("k", i))
						require.NoError(t, err)
					}
					n, err := db.Counter("c").Value(t.Context())
					require.NoError(t, err)
					require.EqualValues(t, 7, n)
					_, err = db.Put(t.Context(), "large", make([]byte, 1<<20))
					require.ErrorIs(t, err, kvstore.ErrNoSpace)
					require.NoError(t, db.Close())
				}
				db, err = kvstore.Open("d", o)
				require.NoError(t, err)
				defer func() { require.NoError(t, db.Close()) }()
				disk.SetCapacity(1 << 30)
				time.Sleep(5 * time.Second)
				require.NoError(t, db.Counter("c").Add(t.Context(), 1))
				sim.FillWithIncompressibleValues(t, db, "more", 1000, 1000)
			})
		})
	}
}

// TestFullVolumesTakeDeletes: when the volumes of all owners are full they take deletes, through
// any of them, and values again when what was deleted has gone.
func TestFullVolumesTakeDeletes(t *testing.T) {
	effort.SkipInQuickRun(t)
	disks := map[int]*vfs.Mem{}
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		if disks[i] == nil {
			disks[i] = vfs.NewMem(uint64(i))
			disks[i].SetCapacity(4 << 20)
		}
		o.FS, o.MemoryBytes = disks[i], 1<<20
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		value, keys := make([]byte, 1000), 0
		for refused := 0; refused < 10; {
			rand.Read(value)
			if _, err := c.Node(keys%3).Put(ctx, fmt.Sprint(keys), value); err == nil {
				keys++
				continue
			}
			refused++
			time.Sleep(time.Second)
		}
		require.Greater(c.T, keys, 1000)
		for i := range keys {
			_, err := c.Node((i+1)%3).Get(ctx, fmt.Sprint(i))
			require.NoError(c.T, err)
			require.NoError(c.T, c.Node(i%3).Delete(ctx, fmt.Sprint(i)))
		}
		for began := c.Now(); ; time.Sleep(time.Second) {
			if _, err := c.Node(0).Put(ctx, "back", value, kvstore.All); err == nil {
				break
			} else {
				require.Less(c.T, c.Now()-began, time.Minute, "%v", err)
			}
		}
	})
}
