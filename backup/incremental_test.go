package backup_test

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

// nightly is where the backups of these tests go.
const nightly = "nightly"

// A site is a single node on a disk in memory, with what it should hold.
type site struct {
	*testing.T
	disk *vfs.Mem
	db   *kvstore.DB
	hook atomic.Pointer[vfs.Hook] // sees the operations on nightly
	has  map[string]string
	made map[string]map[string]string // what each backup should hold
}

func newSite(t *testing.T) *site {
	s := &site{T: t, disk: vfs.NewMem(1), has: map[string]string{}, made: map[string]map[string]string{}}
	s.db = s.open("node", "n")
	s.write(0, 50)
	return s
}

func (s *site) open(dir, id string) *kvstore.DB {
	db, err := kvstore.Open(dir, &kvstore.Options{NodeID: id, Partitions: 8, MemoryBytes: 8 << 20, FS: vfs.Faulty(s.disk, func(op vfs.Op) error {
		if hook := s.hook.Load(); hook != nil && (strings.HasPrefix(op.Name, nightly) || strings.HasPrefix(op.To, nightly)) {
			return (*hook)(op)
		}
		return nil
	})})
	require.NoError(s, err)
	s.Cleanup(func() { db.Close() })
	return db
}

// write gives new values to some keys, and deletes the one before them.
func (s *site) write(from, to int) {
	var b kvstore.Batch
	b.Delete(fmt.Sprint(from - 1))
	delete(s.has, fmt.Sprint(from-1))
	for i := from; i < to; i++ {
		key, value := fmt.Sprint(i), fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64())
		b.Put(key, []byte(value))
		s.has[key] = value
	}
	require.NoError(s, s.db.Apply(s.Context(), &b))
}

// try makes a backup while hook, unless it is nil, decides on each operation.
func (s *site) try(keep int, hook vfs.Hook) (kvstore.BackupInfo, error) {
	if hook != nil {
		s.hook.Store(&hook)
		defer s.hook.Store(nil)
	}
	info, err := s.db.BackupIncremental(s.Context(), nightly, keep)
	s.made[info.Dir] = maps.Clone(s.has)
	return info, err
}

func (s *site) backUp(keep int) kvstore.BackupInfo {
	info, err := s.try(keep, nil)
	require.NoError(s, err)
	return info
}

// visible gives what a shell's * finds in nightly.
func (s *site) visible(disk *vfs.Mem) (dirs []string) {
	names, err := disk.List(nightly)
	require.NoError(s, err)
	for _, name := range names {
		if name[0] != '.' {
			dirs = append(dirs, path.Join(nightly, name))
		}
	}
	return dirs
}

// sound checks every backup on a disk, and gives them.
func (s *site) sound(disk *vfs.Mem) []string {
	dirs := s.visible(disk)
	for _, dir := range dirs {
		_, err := backup.Check([]string{dir}, &backup.Options{FS: disk})
		require.NoError(s, err)
	}
	return dirs
}

// restored gives the keys and values of a source.
func (s *site) restored(source string) map[string]string {
	disk := s.disk.CrashSynced()
	require.NoError(s, kvstore.Restore("restored", []string{source}, &kvstore.RestoreOptions{FS: disk}))
	db, err := kvstore.Open("restored", &kvstore.Options{FS: disk, MemoryBytes: 8 << 20})
	require.NoError(s, err)
	defer db.Close()
	found := map[string]string{}
	for it, err := range db.Scan(s.Context()) {
		require.NoError(s, err)
		found[it.Key] = string(it.Value)
	}
	return found
}

func (s *site) tables(dir string) (tables []string) {
	names, err := s.disk.List(dir + "/data")
	require.NoError(s, err)
	for _, name := range names {
		if path.Ext(name) == ".table" {
			tables = append(tables, path.Join(dir, "data", name))
		}
	}
	return tables
}

func TestIncrementalCopiesWhatIsNew(t *testing.T) {
	s := newSite(t)
	s.write(50, 4000)
	first := s.backUp(2)
	require.Zero(t, first.SharedBytes)
	s.write(4000, 4040)
	var written int64
	second, err := s.try(2, func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && path.Ext(op.Name) == ".table" {
			written += op.Len
		}
		return nil
	})
	require.NoError(t, err)
	require.Equal(t, written, second.CopiedBytes)
	require.Less(t, second.CopiedBytes, first.CopiedBytes/20)
	require.Equal(t, s.made[first.Dir], s.restored(first.Dir))

	s.write(10, 20)
	third := s.backUp(2)
	require.Equal(t, []string{first.Dir}, third.Removed)
	require.Empty(t, third.Warnings)
	require.Equal(t, []string{second.Dir, third.Dir}, s.sound(s.disk.Strict()))
	require.Equal(t, s.made[second.Dir], s.restored(second.Dir), "it does without the first")
	require.Equal(t, s.has, s.restored(nightly))

	for _, table := range s.tables("node") {
		require.NoError(t, s.disk.Corrupt(table, 60, 1))
	}
	s.sound(s.disk) // nothing is shared with the node
}

func TestCrashHarmsNoEarlierBackup(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	s := newSite(t)
	s.backUp(2)
	s.write(50, 52)
	kept := s.backUp(2).Dir
	s.write(52, 54)
	var mu sync.Mutex
	var seen []*vfs.Mem
	_, err := s.try(2, vfstest.CrashEach(s.disk, 1, func(_ vfs.Op, disk *vfs.Mem) {
		mu.Lock()
		defer mu.Unlock()
		seen = append(seen, disk, s.disk.Strict(), s.disk.CrashSynced())
	}))
	require.NoError(t, err)
	mu.Lock()
	crashes := seen
	mu.Unlock()
	require.Greater(t, len(crashes), 100)
	for i, disk := range crashes {
		dirs := s.sound(disk)
		require.Contains(t, dirs, kept)
		require.GreaterOrEqual(t, len(dirs), 2)
		if i%19 > 0 {
			continue
		}
		after := &site{T: t, disk: disk, made: map[string]map[string]string{}}
		after.db = after.open("node", "n")
		require.Empty(t, after.backUp(2).Warnings)
		require.Len(t, after.sound(disk), 2)
		names, err := disk.List(nightly)
		require.NoError(t, err)
		require.Len(t, names, 3, "the backups and the lock")
		require.NoError(t, after.db.Close())
	}
}

func TestErrorHarmsNoEarlierBackup(t *testing.T) {
	s := newSite(t)
	s.backUp(1)
	for i, failures := 0, 0; ; i++ {
		before, met := s.visible(s.disk), false
		info, err := s.try(1, vfstest.Nth(i, vfs.Kind.Changes, func(vfs.Op) error {
			met = true
			return vfs.ErrNoSpace
		}))
		dirs := s.sound(s.disk)
		if info.Dir == "" {
			failures++
			require.ErrorIs(t, err, kvstore.ErrNoSpace)
			require.Subset(t, dirs, before)
		} else {
			require.Contains(t, dirs, info.Dir)
		}
		if !met {
			require.NoError(t, err)
			require.Len(t, dirs, 1)
			require.Greater(t, failures, 10)
			return
		}
	}
}

// An old backup that cannot be deleted keeps neither new ones from being made nor others from going.
func TestOldBackupThatStays(t *testing.T) {
	for name, c := range map[string]struct {
		refuses func(op vfs.Op, first string) bool
		visible int
	}{
		"a file":   {func(op vfs.Op, _ string) bool { return op.Kind == vfs.OpRemove && path.Base(op.Name) == "foreign" }, 1},
		"its name": {func(op vfs.Op, first string) bool { return op.Kind == vfs.OpRename && op.Name == first }, 2},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			first := s.backUp(1).Dir
			require.NoError(t, s.disk.Link(first+"/backup.json", first+"/foreign"))
			for range 3 {
				info, err := s.try(1, func(op vfs.Op) error {
					if c.refuses(op, first) {
						return fs.ErrPermission
					}
					return nil
				})
				require.NoError(t, err)
				require.Len(t, info.Warnings, 1)
				require.Regexp(t, `nightly/\S+ .*; delete it`, info.Warnings[0])
				require.Len(t, s.sound(s.disk), c.visible)
			}
			require.Empty(t, s.backUp(1).Warnings)
			names, err := s.disk.List(nightly)
			require.NoError(t, err)
			require.Len(t, names, 2, "the backup and the lock")
		})
	}
}

func TestDamageIsNotHandedOn(t *testing.T) {
	for name, harm := range map[string]func(s *site, dir string) error{
		"a wrong bit":        func(s *site, dir string) error { return s.disk.Corrupt(s.tables(dir)[0], 60, 1) },
		"a missing table":    func(s *site, dir string) error { return s.disk.Remove(s.tables(dir)[0]) },
		"a wrong checkpoint": func(s *site, dir string) error { return s.disk.Corrupt(dir+"/data/checkpoint", 60, 1) },
		"a missing note":     func(s *site, dir string) error { return s.disk.Remove(dir + "/backup.json") },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			first := s.backUp(3)
			require.NoError(t, harm(s, first.Dir))
			second := s.backUp(3)
			require.Len(t, second.Warnings, 1)
			require.Contains(t, second.Warnings[0], first.Dir)
			require.Equal(t, s.has, s.restored(nightly))
		})
	}
}

func TestVolumeWithoutLinks(t *testing.T) {
	s := newSite(t)
	s.backUp(2)
	info, err := s.try(2, func(op vfs.Op) error {
		if op.Kind == vfs.OpLink {
			return vfs.ErrInjected
		}
		return nil
	})
	require.NoError(t, err)
	require.Zero(t, info.SharedBytes)
	require.Contains(t, info.Warnings[0], "no hard links")
	require.Len(t, s.sound(s.disk), 2)
}

// A network volume may make a link and report an error. A copy into that name would empty the original.
func TestLinkThatIsMadeAndFails(t *testing.T) {
	s := newSite(t)
	first := s.backUp(2)
	hook := func(op vfs.Op) error {
		if op.Kind == vfs.OpLink {
			require.NoError(t, s.disk.Link(op.Name, op.To))
		}
		if op.Kind == vfs.OpLink || op.Kind == vfs.OpWrite && path.Ext(op.Name) == ".table" {
			return vfs.ErrInjected
		}
		return nil
	}
	_, err := s.try(2, hook)
	require.ErrorIs(t, err, vfs.ErrInjected)
	require.Equal(t, []string{first.Dir}, s.sound(s.disk))
}

// A node that goes back to a backup gives the names of later tables to other contents.
func TestBackupOpenedAsNode(t *testing.T) {
	s := newSite(t)
	first := s.backUp(2)
	s.write(50, 100)
	second := s.backUp(2)
	require.NoError(t, s.db.Close())

	s.db, s.has = s.open(first.Dir, "n"), s.made[first.Dir]
	s.write(50, 100)
	third := s.backUp(2)
	require.Empty(t, third.Warnings)
	require.Equal(t, s.has, s.restored(third.Dir))
	require.Equal(t, s.made[second.Dir], s.restored(second.Dir))
	require.NoError(t, s.disk.Rename(third.Dir, third.Dir+"-for-good"))
	last := s.backUp(1)
	require.Equal(t, []string{second.Dir}, last.Removed)
	require.ElementsMatch(t, []string{first.Dir, third.Dir + "-for-good", last.Dir}, s.visible(s.disk))
}

func TestPruneCountsFromTheGivenBackup(t *testing.T) {
	s := newSite(t)
	var dirs []string
	for range 4 {
		dirs = append(dirs, s.backUp(math.MaxInt32).Dir)
	}
	for _, wrong := range []string{"", nightly, "node", nightly + "/000009-20260101T000000Z"} {
		_, err := s.db.PruneBackups(t.Context(), wrong, 1)
		require.ErrorContains(t, err, "not an incremental backup", wrong)
	}
	_, err := s.db.PruneBackups(t.Context(), dirs[2], 0)
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	_, err = s.open("other", "m").PruneBackups(t.Context(), dirs[2], 1)
	require.ErrorContains(t, err, "belongs to node n in")

	info, err := s.db.PruneBackups(t.Context(), dirs[2], 2)
	require.NoError(t, err)
	require.Equal(t, dirs[:1], info.Removed)
	require.Equal(t, dirs[1:], s.sound(s.disk))
}

// An archive gets the backups of a directory, and later those of the empty one that replaced it.
func TestArchiveOfTwoNumberings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		require.NoError(t, s.disk.MkdirAll("archive"))
		for _, nights := range []int{3, 2} {
			for night := range nights {
				time.Sleep(time.Second) // on the virtual clock
				s.write(night, 10)
				s.backUp(7)
			}
			for _, dir := range s.visible(s.disk) {
				require.NoError(t, s.disk.Rename(dir, path.Join("archive", path.Base(dir))))
			}
		}
		require.Equal(t, s.has, s.restored("archive"))
	})
}

func TestIncrementalRefusals(t *testing.T) {
	s, ctx := newSite(t), t.Context()
	first := s.backUp(1)
	require.NoError(t, s.db.Backup(ctx, "set/plain"))
	_, err := s.db.BackupIncremental(ctx, "all/n", 1)
	require.NoError(t, err)
	for _, c := range []struct {
		db   *kvstore.DB
		dir  string
		keep int
		want string
	}{
		{s.db, nightly, 0, "keep is 0"},
		{s.db, "", 1, "name is empty"},
		{s.db, "node", 1, "holds a node"},
		{s.db, "node/data", 1, "files of a node"},
		{s.db, "node/data/nightly", 1, "files of a node"},
		{s.db, "set/plain", 1, "plain backup"},
		{s.db, first.Dir, 1, "lies among"},
		{s.db, nightly + "/n", 1, "lies among"},
		{s.db, "set", 1, "such as set/plain"},
		{s.db, "all", 1, "such as all/n"},
		{s.open("other", "m"), nightly, 1, "belongs to node n in"},
		{s.open("emptied", "n"), nightly, 1, "belongs to node n in"},
	} {
		_, err := c.db.BackupIncremental(ctx, c.dir, c.keep)
		require.ErrorIs(t, err, kvstore.ErrInvalid, c.dir)
		require.ErrorContains(t, err, c.want)
	}
	for _, dir := range []string{"node/data", "node/data/", "node/data/a/b", "set/plain/data", first.Dir + "/data/copy"} {
		require.ErrorContains(t, s.db.Backup(ctx, dir), "files of a node", dir)
		require.ErrorIs(t, s.db.Checkpoint(ctx, dir), kvstore.ErrInvalid, dir)
	}
	for _, dir := range []string{"node/copy", "volume/data/checkpoint/1", "volume/data/checkpoint/2"} {
		require.NoError(t, s.db.Backup(ctx, dir))
	}
	require.ErrorContains(t, s.db.Backup(ctx, nightly), "call BackupIncremental")
	for _, dir := range []string{nightly, "all"} {
		_, err = kvstore.Open(dir, &kvstore.Options{FS: s.disk})
		require.ErrorContains(t, err, "holds no node")
	}

	_, err = s.try(1, vfstest.Nth(0, func(k vfs.Kind) bool { return k == vfs.OpLink }, func(vfs.Op) error {
		_, err := s.db.BackupIncremental(ctx, nightly, 1)
		require.ErrorIs(t, err, kvstore.ErrLocked)
		return vfs.ErrNoSpace
	}))
	require.ErrorIs(t, err, kvstore.ErrNoSpace)
	ended, cancel := context.WithCancel(ctx)
	cancel()
	_, err = s.db.BackupIncremental(ended, nightly, 1)
	require.ErrorIs(t, err, context.Canceled)
	_, err = backup.Check([]string{nightly}, &backup.Options{FS: s.disk, Before: time.Now().Add(-time.Hour)})
	require.ErrorContains(t, err, "no backup from before")
	require.Equal(t, []string{first.Dir}, s.sound(s.disk))
}

// A file that cannot be opened for want of descriptors is neither damaged nor nobody's.
func TestBackupWithoutDescriptors(t *testing.T) {
	s := newSite(t)
	first := s.backUp(1)
	lacks := func(name string) vfs.Hook {
		return func(op vfs.Op) error {
			if op.Kind == vfs.OpOpen && op.Name == name {
				return vfs.ErrExhausted
			}
			return nil
		}
	}
	note := first.Dir + "/backup.json"
	for _, name := range []string{note, first.Dir + "/data/checkpoint", s.tables(first.Dir)[0]} {
		_, err := s.try(1, lacks(name))
		require.ErrorIs(t, err, kvstore.ErrOverloaded, name)
	}
	s.db = s.open("other", "m")
	_, err := s.try(1, lacks(note))
	require.ErrorIs(t, err, kvstore.ErrOverloaded)
	require.Equal(t, []string{first.Dir}, s.sound(s.disk))
}
