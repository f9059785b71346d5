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

// A DirBucket is a Bucket that stores each object as a file. See kvstore.DirBucket.
type DirBucket struct {
	FS   vfs.FS
	Path string

	// seen is set once the directory has existed. If the directory is missing later, its volume is assumed to be
	// unmounted.
	seen atomic.Bool
	puts atomic.Uint64
}

// Directory returns the bucket's path if the bucket is a DirBucket, and "" otherwise.
func (r *BucketClient) Directory() string {
	if d, ok := r.bucket.(*DirBucket); ok {
		return d.Path
	}
	return ""
}

// RequireExistingDirectory makes requests fail, instead of creating the bucket's directory, if that directory is missing.
// Use it for a path that has existed before, whose absence suggests an unmounted volume. It does nothing unless the
// bucket is the directory at path.
func (r *BucketClient) RequireExistingDirectory(path string) {
	if d, ok := r.bucket.(*DirBucket); ok && d.Path == path {
		d.seen.Store(true)
	}
}

// A notDirectoryError reports that the bucket's path is not a directory. Requests that fail with it are not retried.
type notDirectoryError struct{ error }

// Put writes a temporary file and renames it, so that no reader sees a partial object.
func (d *DirBucket) Put(_ context.Context, name string, data []byte) error {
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
		// If the removal fails, pruning deletes the file later.
		_ = d.FS.Remove(unfinished)
		return err
	}
	return d.FS.SyncDir(d.Path)
}

// Get reads up to length bytes of a file, starting at offset.
func (d *DirBucket) Get(_ context.Context, name string, offset int64, length int) ([]byte, error) {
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

// List returns all the names that sort after the given name, in a single page.
func (d *DirBucket) List(_ context.Context, after string) ([]string, error) {
	exists, err := d.exists()
	if !exists {
		return nil, err
	}
	names, err := d.FS.List(d.Path)
	return slices.DeleteFunc(names, func(name string) bool { return name <= after }), err
}

// Delete removes a file, if it is there.
func (d *DirBucket) Delete(_ context.Context, name string) error {
	err := d.FS.Remove(path.Join(d.Path, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// exists reports whether the directory exists. A missing directory is an error if it suggests an unmounted volume,
// for example if the directory existed earlier or its parent is missing too.
func (d *DirBucket) exists() (bool, error) {
	info, err := d.FS.Stat(d.Path)
	switch {
	case err == nil && !info.Dir:
		return false, notDirectoryError{fmt.Errorf("%s is not a directory", d.Path)}
	case err == nil:
		d.seen.Store(true)
		return true, nil
	case !errors.Is(err, fs.ErrNotExist):
		return false, err
	}
	dir := strings.TrimRight(d.Path, "/")
	beside, err := d.FS.List(path.Dir(dir))
	isDeadLink := slices.Contains(beside, path.Base(dir))
	isRoot := dir == "" || filename.HostSyntax().IsVolume(dir)
	if err != nil || isDeadLink || isRoot || d.seen.Load() {
		return false, notDirectoryError{fmt.Errorf("the directory %q does not exist (is its volume mounted?); "+
			"to begin a new archive there, create it", d.Path)}
	}
	return false, nil
}
