package main

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"example.com/kvstore/lsm/vfs"
)

// A limitedFS delays the calls of a real file system as a limited volume would. Writes reach the volume at their
// writeback or sync, and reads only if they miss the page cache. The file system's journal is not counted.
type limitedFS struct {
	vfs.FS
	queue *queue
	// bytesRead returns how much the process has read from devices, including the kernel's read-ahead.
	bytesRead func() int64

	mu      sync.Mutex
	charged int64 // the part of bytesRead that has entered the queue
}

func newLimitedFS(below vfs.FS, q *queue, bytesRead func() int64) *limitedFS {
	return &limitedFS{FS: below, queue: q, bytesRead: bytesRead, charged: bytesRead()}
}

func deviceBytesRead() int64 {
	const blockBytes = 512
	var usage unix.Rusage
	_ = unix.Getrusage(unix.RUSAGE_SELF, &usage) // The call fails only for invalid arguments.
	return int64(usage.Inblock) * blockBytes
}

// measureRead calls read, and reports whether the process read from a device meanwhile. Concurrent calls cannot be
// told apart, but each byte is returned by only one of them.
func (l *limitedFS) measureRead(read func()) (bytes int64, missed bool) {
	before := l.bytesRead()
	read()
	after := l.bytesRead()
	l.mu.Lock()
	defer l.mu.Unlock()
	if after == before {
		return 0, false
	}
	bytes = max(after-l.charged, 0)
	l.charged += bytes
	return bytes, true
}

func (l *limitedFS) Create(name string) (vfs.File, error) { return l.wrap(l.FS.Create(name)) }
func (l *limitedFS) Open(name string) (vfs.File, error)   { return l.wrap(l.FS.Open(name)) }

func (l *limitedFS) OpenReadWrite(name string) (vfs.File, error) {
	return l.wrap(l.FS.OpenReadWrite(name))
}

func (l *limitedFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &limitedFile{File: f, fs: l}, nil
}

func (l *limitedFS) SyncDir(dir string) error {
	l.queue.submitAndWait(time.Now(), 0)
	return l.FS.SyncDir(dir)
}

// Memory reports a container of 1 GiB, because the engine preloads tables that fit into the page cache.
func (l *limitedFS) Memory() int64 { return 1 << 30 }

type limitedFile struct {
	vfs.File
	fs *limitedFS
	// dirty counts the written bytes that have not entered the queue yet.
	dirty atomic.Int64

	mu         sync.Mutex
	prefetches []prefetch
}

// A prefetch is a range of a file that is on its way into the page cache.
type prefetch struct {
	from, to int64
	done     time.Time
}

func (f *limitedFile) ReadAt(p []byte, off int64) (n int, err error) {
	if done := f.prefetchedAt(off, off+int64(len(p))); !done.IsZero() {
		n, err = f.File.ReadAt(p, off)
		f.fs.queue.waitUntil(done)
		return n, err
	}
	issued := time.Now()
	bytes, missed := f.fs.measureRead(func() { n, err = f.File.ReadAt(p, off) })
	if missed {
		f.fs.queue.submitAndWait(issued, bytes)
	}
	return n, err
}

func (f *limitedFile) ReadAhead(off, n int64) {
	bytes, missed := f.fs.measureRead(func() { f.File.ReadAhead(off, n) })
	if !missed {
		return
	}
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.prefetches = slices.DeleteFunc(f.prefetches, func(p prefetch) bool { return p.done.Before(now) })
	f.prefetches = append(f.prefetches, prefetch{off, off + n, f.fs.queue.submit(now, bytes)})
}

// prefetchedAt returns when a pending ReadAhead will have loaded [from, to), or zero if none covers that range.
func (f *limitedFile) prefetchedAt(from, to int64) time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, p := range f.prefetches {
		if p.from <= from && to <= p.to && time.Now().Before(p.done) {
			return p.done
		}
	}
	return time.Time{}
}

func (f *limitedFile) WriteAt(p []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(p, off)
	f.dirty.Add(int64(n))
	return n, err
}

func (f *limitedFile) WriteBack(off, n int64) {
	n = min(n, f.dirty.Load())
	if n > 0 {
		f.dirty.Add(-n)
		f.fs.queue.submit(time.Now(), n)
		f.File.WriteBack(off, n)
	}
}

func (f *limitedFile) Sync() error {
	f.fs.queue.submitAndWait(time.Now(), f.dirty.Swap(0))
	return f.File.Sync()
}

func (f *limitedFile) SyncData() error {
	f.fs.queue.submitAndWait(time.Now(), f.dirty.Swap(0))
	return f.File.SyncData()
}

// The engine looks for the following optional methods, so the model must pass them on.

func (f *limitedFile) AppendDirect(p []byte, off int64) (handled bool, err error) {
	if direct, ok := f.File.(interface {
		AppendDirect(p []byte, off int64) (bool, error)
	}); ok {
		handled, err = direct.AppendDirect(p, off)
	}
	if handled {
		f.dirty.Add(int64(len(p)))
	}
	return handled, err
}

func (f *limitedFile) Uncache(off, n int64) {
	if cached, ok := f.File.(interface{ Uncache(off, n int64) }); ok {
		cached.Uncache(off, n)
	}
}
