package lsm

import (
	"fmt"
	"path"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// TestReplayQueue recovers a log of several batches with old and new records of each
// key among them.
func TestReplayQueue(t *testing.T) {
	const keys, rounds = 3000, 8
	disk := vfs.NewMem(1)
	o := small(disk)
	o.MemtableBytes, o.CacheBytes = 32<<20, -1
	o.Sync = SyncNever
	o.pick = neverPick
	tree := open(t, o)
	var top uint64
	for round := range rounds {
		for i := range keys {
			// Even keys end with their highest dot, odd ones begin with it.
			stamp := uint64(round + 1)
			if i%2 == 1 {
				stamp = uint64(rounds - round)
			}
			top = max(top, stamp)
			d := vclock.Dot{Stamp: stamp, Actor: 3}
			r := Record{Token: Token(key(i)), Key: key(i), Kind: Value, Min: d, Max: d, Value: fmt.Appendf(nil, "%0200d", stamp)}
			require.NoError(t, tree.Apply([]Record{r}))
		}
	}
	require.NoError(t, tree.ApplySync(nil))
	o.FS = disk.CrashSynced() // Close would flush the log
	require.NoError(t, tree.Close())
	tree = open(t, o)
	require.Greater(t, tree.Metrics().ReplayedBytes, uint64(2*replayBatchBytes), "more than one batch")
	for i := range keys {
		r, ok, err := tree.Read(key(i))
		require.NoError(t, err)
		require.True(t, ok)
		require.Equal(t, uint64(rounds), r.Max.Stamp)
		require.Equal(t, fmt.Sprintf("%0200d", rounds), string(r.Value))
	}
	require.NoError(t, tree.Close())
}

// TestReplayQueueMalformed requires an error for a group that passes its checksum and
// holds no records, whenever it is met.
func TestReplayQueueMalformed(t *testing.T) {
	o, err := small(vfs.NewMem(1)).withDefaults()
	require.NoError(t, err)
	tree := open(t, &o)
	defer tree.Close()
	m := tree.newMemtable(1, 0)
	defer m.Free()
	d := vclock.Dot{Stamp: 77, Actor: 1}
	good := base.AppendRecord(nil, &Record{Token: 5, Key: []byte("k"), Kind: Value, Min: d, Max: d})
	f := &replayQueue{dir: "db"}
	require.NoError(t, f.add(replayedCommitGroup{m, 9, 40, good}))
	require.NoError(t, f.flush())
	require.Equal(t, uint64(77), f.highestStamp)
	_, ok := m.Get(5, []byte("k"))
	require.True(t, ok)
	require.NoError(t, f.add(replayedCommitGroup{m, 9, 100, append(good[:len(good):len(good)], 0xff)}))
	err = f.flush()
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorContains(t, err, fmt.Sprint(100+len(good)))
	require.ErrorIs(t, f.flush(), ErrCorrupt, "it stays")
}

// TestMalformedGroup opens a log with a good group that does not hold records: as a
// damaged log, which with Isolate is set aside from there on.
func TestMalformedGroup(t *testing.T) {
	disk := vfs.NewMem(1)
	tree := open(t, small(disk))
	require.NoError(t, tree.Put(key(1), []byte("v")))
	killed := disk.CrashSynced()
	require.NoError(t, tree.Close())
	disk = killed // Close would say that nothing replaces the last group
	var logs []uint64
	for _, name := range filesOf(t, disk, "db", ".log") {
		n, ok := base.ParseLogName(path.Base(name))
		require.True(t, ok)
		logs = append(logs, n)
	}
	found, err := wal.Replay(disk, "db", wal.ExpectedBounds{From: logs[0]}, logs, func(uint64, int64, []byte) error { return nil })
	require.NoError(t, err)
	next := uint64(1000)
	w := wal.NewWriter(wal.WriterOptions{FS: disk, Dir: "db", SegmentBytes: 1 << 16, Segments: 9, Number: func() uint64 { return next }, Salt: systemRandom},
		found.At, found.Live, nil)
	group, err := found.Tail.AppendRecords(make([]byte, wal.GroupHeaderBytes))
	require.NoError(t, err)
	require.NoError(t, w.Rotate(append(group, 0xff, 0xff)))
	require.NoError(t, w.Close())

	_, err = Open("db", small(disk.CrashSynced()))
	require.ErrorIs(t, err, ErrCorrupt)
	tree = open(t, isolating(disk))
	damaged := tree.Damaged()
	require.Len(t, damaged, 1)
	require.Equal(t, next, damaged[0].File)
	require.NoError(t, tree.MarkRecovered(damaged...))
	requireGet(t, tree, key(1), "v")
	require.NoError(t, tree.Close())
	tree = open(t, isolating(disk))
	requireGet(t, tree, key(1), "v")
	require.NoError(t, tree.Close())
}

// TestOpenWithoutRoom: a tree opens on a volume without a free block and without a reserve, however it
// ended; everything is there, and writes come back with the first room.
func TestOpenWithoutRoom(t *testing.T) {
	for name, policy := range map[string]SyncPolicy{"always": SyncAlways, "never": SyncNever} {
		for _, end := range []string{"closed", "killed", "killed while it was full"} {
			t.Run(name+" "+end, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := vfs.NewMem(1)
					o := small(disk)
					o.Sync = policy
					tree := open(t, o)
					c := fill(t, tree, 0, 300)
					require.NoError(t, tree.Flush())
					c = c.plus(fill(t, tree, 300, 100))
					if end == "closed" {
						require.NoError(t, tree.Close())
					} else {
						killed := disk.CrashSynced()
						require.NoError(t, tree.Close())
						disk = killed
					}
					for range 3 {
						for _, name := range []string{base.ReserveName, base.HeadroomName} {
							_ = disk.Remove("db/" + name)
						}
						disk.SetCapacity(disk.Used())
						o = small(disk)
						o.Sync = policy
						tree = open(t, o)
						if name == "always" || end == "closed" {
							c.exactly(t, "full", tree)
						}
						for err := error(nil); err == nil && name == "always"; { // some may still go where the log was
							if err = tree.Put(key(1), make([]byte, 5000)); err == nil {
								c[string(key(1))] = string(make([]byte, 5000))
							} else {
								require.ErrorIs(t, err, ErrNoSpace)
							}
						}
						if end == "killed while it was full" {
							killed := disk.CrashSynced()
							_ = tree.Close()
							disk = killed
						} else {
							require.NoError(t, tree.Close())
						}
					}
					disk.SetCapacity(disk.Used())
					o = small(disk)
					o.Sync = policy
					tree = open(t, o)
					disk.SetCapacity(1 << 30)
					time.Sleep(5 * time.Second)
					c = c.plus(fill(t, tree, 1000, 100))
					require.NoError(t, tree.Flush())
					if name == "always" || end == "closed" {
						c.exactly(t, "room", tree)
					}
					require.NoError(t, tree.Close())
					tree = open(t, small(disk.Strict()))
					if name == "always" || end == "closed" {
						c.exactly(t, "reopened", tree)
					}
					require.NoError(t, tree.Close())
				})
			})
		}
	}
}
