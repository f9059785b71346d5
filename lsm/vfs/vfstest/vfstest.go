// Package vfstest is the conformance suite for vfs.FS implementations. It checks the behaviour that the storage
// engine relies on. It also has hooks for vfs.Faulty, and a wrapper that imitates Windows.
package vfstest

import (
	"io"
	"io/fs"
	"path"
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// Run runs each conformance test on a file system returned by open, in a fresh directory. The directory also exists
// on the real file system, so vfs.OS needs no setup.
func Run(t *testing.T, open func(t testing.TB) vfs.FS) {
	for _, c := range []struct {
		name string
		test func(*suite)
	}{
		{"Create", (*suite).testCreate},
		{"Missing", (*suite).testMissingFile},
		{"ReadWrite", (*suite).testReadWrite},
		{"ReadOnly", (*suite).testReadOnly},
		{"Holes", (*suite).testHoles},
		{"Truncate", (*suite).testTruncate},
		{"Allocate", (*suite).testAllocate},
		{"BadRanges", (*suite).testBadRanges},
		{"Remove", (*suite).testRemove},
		{"RemoveOpen", (*suite).testRemoveOpen},
		{"Rename", (*suite).testRename},
		{"RenameOver", (*suite).testRenameOver},
		{"RenameAcross", (*suite).testRenameAcrossDirs},
		{"Link", (*suite).testLink},
		{"Directories", (*suite).testDirectories},
		{"List", (*suite).testList},
		{"Sync", (*suite).testSync},
		{"Lock", (*suite).testLock},
		{"Free", (*suite).testFreeSpace},
		{"Closed", (*suite).testClosed},
		{"Handles", (*suite).testHandles},
		{"Concurrent", (*suite).testConcurrent},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &suite{T: t, Assertions: require.New(t), fs: open(t), dir: vfs.Abs(vfs.OS, t.TempDir())}
			s.NoError(s.fs.MkdirAll(s.dir))
			c.test(s)
		})
	}
}

// A suite holds the file system and directory of one test case.
type suite struct {
	*testing.T
	*require.Assertions
	fs  vfs.FS
	dir string
}

func (s *suite) path(name string) string { return path.Join(s.dir, name) }

// mustOpen returns the file of an open or create call, and fails the test if the call has failed.
func (s *suite) mustOpen(f vfs.File, err error) vfs.File {
	s.Helper()
	s.NoError(err)
	return f
}

// writeFile creates a file with the given content.
func (s *suite) writeFile(name, content string) {
	f := s.mustOpen(s.fs.Create(s.path(name)))
	s.writeAt(f, content, 0)
	s.NoError(f.Close())
}

func (s *suite) writeAt(f vfs.File, p string, off int64) {
	n, err := f.WriteAt([]byte(p), off)
	s.NoError(err)
	s.Equal(len(p), n)
}

// wantContent checks the whole content of an open file.
func (s *suite) wantContent(f vfs.File, content string) {
	s.Helper()
	size, err := f.Size()
	s.NoError(err)
	s.Equal(int64(len(content)), size)
	got := make([]byte, size)
	if n, err := f.ReadAt(got, 0); err != io.EOF {
		s.NoError(err)
		s.Equal(len(got), n)
	}
	s.Equal(content, string(got))
}

// wantFile checks the whole content of a file by its name.
func (s *suite) wantFile(name, content string) {
	s.Helper()
	f := s.mustOpen(s.fs.Open(s.path(name)))
	s.wantContent(f, content)
	s.NoError(f.Close())
	info, err := s.fs.Stat(s.path(name))
	s.NoError(err)
	s.Equal(vfs.Info{Size: int64(len(content))}, info)
}

func (s *suite) wantList(dir string, names ...string) {
	s.Helper()
	got, err := s.fs.List(s.path(dir))
	s.NoError(err)
	s.ElementsMatch(names, got)
	s.IsNonDecreasing(append(got, "\xff"))
}

func (s *suite) testCreate() {
	f := s.mustOpen(s.fs.Create(s.path("a")))
	s.wantContent(f, "")
	s.writeAt(f, "hello", 0)
	s.wantContent(f, "hello")
	s.NoError(f.Close())
	s.wantFile("a", "hello")

	f = s.mustOpen(s.fs.Create(s.path("a")))
	s.wantContent(f, "")
	s.NoError(f.Close())
	s.wantFile("a", "")

	_, err := s.fs.Create(s.path("none/a"))
	s.ErrorIs(err, fs.ErrNotExist)
	_, err = s.fs.Create(s.dir)
	s.Error(err)
	_, err = s.fs.Create(s.path("a/b"))
	s.Error(err)
}

func (s *suite) testMissingFile() {
	name := s.path("none")
	for op, do := range map[string]func() error{
		"open":            func() error { _, err := s.fs.Open(name); return err },
		"open read-write": func() error { _, err := s.fs.OpenReadWrite(name); return err },
		"remove":          func() error { return s.fs.Remove(name) },
		"rename":          func() error { return s.fs.Rename(name, s.path("b")) },
		"link":            func() error { return s.fs.Link(name, s.path("b")) },
		"stat":            func() error { _, err := s.fs.Stat(name); return err },
		"list":            func() error { _, err := s.fs.List(name); return err },
		"sync":            func() error { return s.fs.SyncDir(name) },
		"lock":            func() error { _, err := s.fs.Lock(path.Join(name, "lock")); return err },
	} {
		s.ErrorIs(do(), fs.ErrNotExist, op)
	}
	s.wantList("")
}

func (s *suite) testReadWrite() {
	s.writeFile("a", "0123456789")
	f := s.mustOpen(s.fs.OpenReadWrite(s.path("a")))
	defer f.Close()
	s.writeAt(f, "AB", 4)
	s.writeAt(f, "xyz", 9)
	s.writeAt(f, "", 3)
	s.wantContent(f, "0123AB678xyz")

	p := make([]byte, 4)
	n, err := f.ReadAt(p, 4)
	s.NoError(err)
	s.Equal("AB67", string(p[:n]))
	n, err = f.ReadAt(p, 10)
	s.Equal(io.EOF, err)
	s.Equal("yz", string(p[:n]))
	n, err = f.ReadAt(p, 12)
	s.Equal(io.EOF, err)
	s.Zero(n)
	n, err = f.ReadAt(p, 1<<20)
	s.Equal(io.EOF, err)
	s.Zero(n)
}

func (s *suite) testReadOnly() {
	s.writeFile("a", "abc")
	f := s.mustOpen(s.fs.Open(s.path("a")))
	defer f.Close()
	_, err := f.WriteAt([]byte("x"), 0)
	s.Error(err)
	s.Error(f.Truncate(0))
	s.wantContent(f, "abc")
}

func (s *suite) testHoles() {
	f := s.mustOpen(s.fs.Create(s.path("a")))
	defer f.Close()
	s.writeAt(f, "end", 10_000)
	want := make([]byte, 10_003)
	copy(want[10_000:], "end")
	s.wantContent(f, string(want))
	s.writeAt(f, "mid", 4095)
	copy(want[4095:], "mid")
	s.wantContent(f, string(want))
}

func (s *suite) testTruncate() {
	f := s.mustOpen(s.fs.Create(s.path("a")))
	defer f.Close()
	s.writeAt(f, "0123456789", 0)
	s.NoError(f.Truncate(4))
	s.wantContent(f, "0123")
	s.NoError(f.Truncate(6))
	s.wantContent(f, "0123\x00\x00")
	s.NoError(f.Truncate(5000))
	s.NoError(f.Truncate(2))
	s.writeAt(f, "x", 5)
	s.wantContent(f, "01\x00\x00\x00x")
	s.NoError(f.Truncate(0))
	s.wantContent(f, "")
	s.Error(f.Truncate(-1))
}

func (s *suite) testAllocate() {
	f := s.mustOpen(s.fs.Create(s.path("a")))
	defer f.Close()
	s.writeAt(f, "abc", 0)
	s.NoError(f.Allocate(0, 8))
	s.wantContent(f, "abc\x00\x00\x00\x00\x00")
	s.NoError(f.Allocate(1, 2))
	s.wantContent(f, "abc\x00\x00\x00\x00\x00")
	s.NoError(f.Allocate(8192, 4096))
	f.WriteBack(0, 8)
	f.WriteBack(1<<40, 1) // A hint may lie beyond the end of the file.
	f.ReadAhead(0, 8)
	f.ReadAhead(1<<40, 1)
	size, err := f.Size()
	s.NoError(err)
	s.EqualValues(12288, size)
	s.Error(f.Allocate(-1, 10))
	s.Error(f.Allocate(0, 0))
}

func (s *suite) testBadRanges() {
	f := s.mustOpen(s.fs.Create(s.path("a")))
	defer f.Close()
	_, err := f.WriteAt([]byte("x"), -1)
	s.Error(err)
	_, err = f.ReadAt(make([]byte, 1), -1)
	s.Error(err)
	s.NotEqual(io.EOF, err)
	s.wantContent(f, "")
}

func (s *suite) testRemove() {
	s.writeFile("a", "x")
	s.NoError(s.fs.Remove(s.path("a")))
	_, err := s.fs.Stat(s.path("a"))
	s.ErrorIs(err, fs.ErrNotExist)
	s.ErrorIs(s.fs.Remove(s.path("a")), fs.ErrNotExist)

	s.NoError(s.fs.MkdirAll(s.path("d")))
	s.writeFile("d/a", "x")
	s.Error(s.fs.Remove(s.path("d")))
	s.wantFile("d/a", "x")
	s.NoError(s.fs.Remove(s.path("d/a")))
	s.NoError(s.fs.Remove(s.path("d")))
	s.wantList("")
}

// testRemoveOpen checks that an open file stays usable after it is removed. It is skipped on systems where the
// removal fails or is deferred until the file is closed.
func (s *suite) testRemoveOpen() {
	s.writeFile("a", "old")
	f := s.mustOpen(s.fs.OpenReadWrite(s.path("a")))
	defer f.Close()
	if err := s.fs.Remove(s.path("a")); err != nil {
		s.Skip("the file system keeps open files:", err)
	}
	if names, _ := s.fs.List(s.dir); runtime.GOOS == "windows" && len(names) > 0 {
		s.Skip("the volume keeps the name of an open file, as FAT, older versions of Windows and Wine do")
	}
	s.writeFile("a", "new")
	s.writeAt(f, "O", 0)
	s.NoError(f.Sync())
	s.wantContent(f, "Old")
	s.wantFile("a", "new")
}

func (s *suite) testRename() {
	s.writeFile("a", "x")
	s.NoError(s.fs.Rename(s.path("a"), s.path("b")))
	s.wantList("", "b")
	s.wantFile("b", "x")
	s.NoError(s.fs.Rename(s.path("b"), s.path("b")))
	s.wantFile("b", "x")
	s.ErrorIs(s.fs.Rename(s.path("b"), s.path("none/b")), fs.ErrNotExist)
	s.wantList("", "b")
}

func (s *suite) testRenameOver() {
	s.writeFile("a", "new")
	s.writeFile("b", "old")
	s.NoError(s.fs.Rename(s.path("a"), s.path("b")))
	s.wantList("", "b")
	s.wantFile("b", "new")

	s.NoError(s.fs.MkdirAll(s.path("d")))
	s.Error(s.fs.Rename(s.path("b"), s.path("d")))
	s.Error(s.fs.Rename(s.path("d"), s.path("b")))
	s.wantList("", "b", "d")
	s.wantFile("b", "new")
}

func (s *suite) testRenameAcrossDirs() {
	s.NoError(s.fs.MkdirAll(s.path("d")))
	s.NoError(s.fs.MkdirAll(s.path("e/f")))
	s.writeFile("d/a", "x")
	s.writeFile("e/a", "y")
	s.NoError(s.fs.Rename(s.path("d/a"), s.path("e/a")))
	s.wantList("d")
	s.wantList("e", "a", "f")
	s.wantFile("e/a", "x")
	s.NoError(s.fs.Rename(s.path("e"), s.path("d/e")))
	s.wantList("", "d")
	s.wantList("d/e", "a", "f")
	s.wantFile("d/e/a", "x")
	s.Error(s.fs.Rename(s.path("d"), s.path("d/e/d")))
}

func (s *suite) testLink() {
	s.NoError(s.fs.MkdirAll(s.path("d")))
	s.writeFile("a", "x")
	s.NoError(s.fs.Link(s.path("a"), s.path("d/b")))
	s.wantFile("d/b", "x")
	f := s.mustOpen(s.fs.OpenReadWrite(s.path("d/b")))
	s.writeAt(f, "both", 0)
	s.NoError(f.Close())
	s.wantFile("a", "both")
	s.NoError(s.fs.Remove(s.path("a")))
	s.wantFile("d/b", "both")

	s.writeFile("c", "y")
	s.ErrorIs(s.fs.Link(s.path("c"), s.path("d/b")), fs.ErrExist)
	s.wantFile("d/b", "both")
	s.Error(s.fs.Link(s.path("d"), s.path("e")))
}

func (s *suite) testDirectories() {
	s.NoError(s.fs.MkdirAll(s.path("d/e/f")))
	s.NoError(s.fs.MkdirAll(s.path("d/e/f")))
	info, err := s.fs.Stat(s.path("d/e"))
	s.NoError(err)
	s.True(info.Dir)
	s.writeFile("file", "x")
	s.Error(s.fs.MkdirAll(s.path("file")))
	s.Error(s.fs.MkdirAll(s.path("file/d")))
	_, err = s.fs.List(s.path("file"))
	s.Error(err)
	_, err = s.fs.OpenReadWrite(s.path("d"))
	s.Error(err)
}

func (s *suite) testList() {
	s.wantList("")
	for _, name := range []string{"b", "a", "c", "10", "9"} {
		s.writeFile(name, name)
	}
	s.NoError(s.fs.MkdirAll(s.path("d/inner")))
	s.wantList("", "10", "9", "a", "b", "c", "d")
}

func (s *suite) testSync() {
	f := s.mustOpen(s.fs.Create(s.path("a")))
	defer f.Close()
	s.NoError(f.Sync())
	s.writeAt(f, "x", 0)
	s.NoError(f.SyncData())
	s.writeAt(f, "y", 1)
	s.NoError(f.Sync())
	s.NoError(f.Sync())
	s.NoError(s.fs.SyncDir(s.dir))
	s.wantContent(f, "xy")
}

func (s *suite) testLock() {
	l, err := s.fs.Lock(s.path("lock"))
	s.NoError(err)
	_, err = s.fs.Lock(s.path("lock"))
	s.ErrorIs(err, vfs.ErrLocked)
	other, err := s.fs.Lock(s.path("other"))
	s.NoError(err)
	s.NoError(other.Close())
	s.NoError(l.Close())
	s.Error(l.Close())
	again, err := s.fs.Lock(s.path("lock"))
	s.NoError(err)
	s.Error(l.Close())
	_, err = s.fs.Lock(s.path("lock"))
	s.ErrorIs(err, vfs.ErrLocked)
	s.NoError(again.Close())
}

func (s *suite) testFreeSpace() {
	n, err := s.fs.Free(s.dir)
	s.NoError(err)
	s.Positive(n)
	_, err = s.fs.Free(s.path("none"))
	s.Error(err)
}

func (s *suite) testClosed() {
	f := s.mustOpen(s.fs.Create(s.path("a")))
	s.NoError(f.Close())
	for op, do := range map[string]func() error{
		"read":      func() error { _, err := f.ReadAt(make([]byte, 1), 0); return err },
		"write":     func() error { _, err := f.WriteAt([]byte("x"), 0); return err },
		"sync":      f.Sync,
		"sync data": f.SyncData,
		"truncate":  func() error { return f.Truncate(0) },
		"allocate":  func() error { return f.Allocate(0, 1) },
		"size":      func() error { _, err := f.Size(); return err },
		"close":     f.Close,
	} {
		s.ErrorIs(do(), fs.ErrClosed, op)
	}
}

// testHandles checks that handles to the same file see each other's writes immediately.
func (s *suite) testHandles() {
	s.writeFile("a", "one")
	r := s.mustOpen(s.fs.Open(s.path("a")))
	defer r.Close()
	w := s.mustOpen(s.fs.OpenReadWrite(s.path("a")))
	defer w.Close()
	s.writeAt(w, "two more", 0)
	s.wantContent(r, "two more")
	s.NoError(s.fs.Rename(s.path("a"), s.path("b")))
	s.writeAt(w, "2", 0)
	s.wantContent(r, "2wo more")
	s.wantFile("b", "2wo more")
}

// testConcurrent writes and reads disjoint ranges of one file from several goroutines.
func (s *suite) testConcurrent() {
	const (
		writers = 4
		writes  = 50
		size    = 100
	)
	f := s.mustOpen(s.fs.Create(s.path("a")))
	defer f.Close()
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			p := make([]byte, size)
			q := make([]byte, size)
			for i := range writes {
				for j := range p {
					p[j] = byte(w*writes + i)
				}
				off := int64(w * size)
				_, err := f.WriteAt(p, off)
				s.reportError(err)
				_, err = f.ReadAt(q, off)
				s.reportError(err)
				if string(p) != string(q) {
					s.T.Errorf("writer %d does not read back what it wrote", w)
				}
			}
			s.reportError(f.SyncData())
		})
	}
	wg.Wait()
}

// reportError fails the test if err is not nil, without ending the goroutine.
func (s *suite) reportError(err error) {
	if err != nil {
		s.T.Error(err)
	}
}
