package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync/atomic"

	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/lsm/vfs"
)

// A Dir is a Bucket with a file for each object: see kvstore.DirBucket.
type Dir struct {
	FS   vfs.FS
	Path string

	seen atomic.Bool // the directory was there, so its absence now means that the volume has gone
	puts atomic.Uint64
}

// Directory is the path of a bucket that is a Dir, and else empty.
func (r *Remote) Directory() string {
	if d, ok := r.bucket.(*Dir); ok {
		return d.Path
	}
	return ""
}

// KnowsDirectory has a Dir with this path fail while it is not there, instead of being created.
func (r *Remote) KnowsDirectory(path string) {
	if d, ok := r.bucket.(*Dir); ok && d.Path == path {
		d.seen.Store(true)
	}
}

// A dirError says that the path does not lead to a directory, which no further try changes.
type dirError struct{ error }

// Put writes the file under another name first, so that no reader sees a part of it.
func (d *Dir) Put(_ context.Context, name string, data []byte) error {
	exists, err := d.exists()
	if err == nil && !exists {
		err = vfs.MakeDir(d.FS, d.Path)
	}
	if err != nil {
		return err
	}
	file := path.Join(d.Path, name)
	unfinished := fmt.Sprintf("%s.%d%s", file, d.puts.Add(1), unfinishedSuffix)
	f, err := d.FS.Create(unfinished)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, 0)
	err = errors.Join(err, f.Sync(), f.Close())
	if err == nil {
		err = d.FS.Rename(unfinished, file)
	}
	if err != nil {
		_ = d.FS.Remove(unfinished) // else pruning removes it
		return err
	}
	return d.FS.SyncDir(d.Path)
}

// Get reads a part of a file.
func (d *Dir) Get(_ context.Context, name string, offset int64, length int) ([]byte, error) {
	f, err := d.FS.Open(path.Join(d.Path, name))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data := make([]byte, length)
	n, err := f.ReadAt(data, offset)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return data[:n], nil
}

// List gives all later names at once.
func (d *Dir) List(_ context.Context, after string) ([]string, error) {
	exists, err := d.exists()
	if !exists {
		return nil, err
	}
	names, err := d.FS.List(d.Path)
	return slices.DeleteFunc(names, func(name string) bool { return name <= after }), err
}

// Delete removes a file, if it is there.
func (d *Dir) Delete(_ context.Context, name string) error {
	err := d.FS.Remove(path.Join(d.Path, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// exists fails unless the directory is there, or has yet to be created in one that is.
func (d *Dir) exists() (bool, error) {
	info, err := d.FS.Stat(d.Path)
	switch {
	case err == nil && !info.Dir:
		return false, dirError{fmt.Errorf("%s is no directory", d.Path)}
	case err == nil:
		d.seen.Store(true)
		return true, nil
	case !errors.Is(err, fs.ErrNotExist):
		return false, err
	}
	dir := strings.TrimRight(d.Path, "/")
	beside, err := d.FS.List(path.Dir(dir))
	isDeadLink := slices.Contains(beside, path.Base(dir))
	isRoot := dir == "" || filename.Here().IsVolume(dir)
	if err != nil || isDeadLink || isRoot || d.seen.Load() {
		return false, dirError{fmt.Errorf("the directory %q is not there (is its volume mounted?); to begin a new archive there, create it", d.Path)}
	}
	return false, nil
}
