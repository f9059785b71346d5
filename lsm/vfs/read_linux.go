package vfs

import (
	"sync"

	"golang.org/x/sys/unix"

	"example.com/kvstore/internal/base/run"
)

// A read from a fast disk ends before the Go runtime notices that the thread is blocked, so the thread keeps its
// processor (P) while it waits. With ordinary reads, the disk would get only one concurrent read per core, and all
// other goroutines would wait.
//
// A small read therefore first tries the page cache without blocking. On a miss, it starts the disk read and
// yields, letting other goroutines start their reads before it blocks.

// maxSmallReadBytes is the largest read that tries the page cache first. Larger reads come from scans, for which
// the OS reads ahead.
const maxSmallReadBytes = 12 << 10

// missedReads lets other goroutines run after a page cache miss. If getting the processor back takes long, it stops
// yielding for a while, so that reads do not wait behind CPU-bound goroutines.
var missedReads run.AdaptiveYielder

// A cachedRead holds the state of one non-blocking read from the page cache. Instances are pooled together with
// their closures, so that a read does not allocate.
type cachedRead struct {
	into [1][]byte
	off  int64
	n    int
	err  error
	run  func(fd uintptr)
}

var cachedReads = sync.Pool{New: func() any {
	r := new(cachedRead)
	r.run = r.readNoWait
	return r
}}

// readNoWait reads the bytes that are in the page cache and starts fetching the rest.
func (r *cachedRead) readNoWait(fd uintptr) {
	r.n, r.err = unix.Preadv2(int(fd), r.into[:], r.off, unix.RWF_NOWAIT)
	if r.err == unix.EAGAIN {
		r.n = 0
		r.err = nil
	}
	if want := len(r.into[0]); r.err == nil && r.n < want {
		// Start fetching the missing bytes from disk. Not all kernels do so after an RWF_NOWAIT read misses the
		// page cache.
		_ = unix.Fadvise(int(fd), r.off, int64(want), unix.FADV_WILLNEED)
	}
}

// tryReadFromPageCache tries to fill p from the page cache and reports whether it succeeded. If not, the caller must do an
// ordinary read, which also reports any error.
func (f *osFile) tryReadFromPageCache(p []byte, off int64) bool {
	if len(p) == 0 || len(p) > maxSmallReadBytes || off < 0 || f.noWaitUnsupported.Load() {
		return false
	}
	r := cachedReads.Get().(*cachedRead)
	r.into[0] = p
	r.off = off
	closed := f.raw.Control(r.run)
	n, err := r.n, r.err
	r.into[0] = nil
	cachedReads.Put(r)
	switch {
	case closed != nil, err == unix.EINTR:
	case err == nil && n == len(p):
		return true
	case err == nil:
		missedReads.Yield()
	default:
		// The kernel or the file system does not support RWF_NOWAIT.
		f.noWaitUnsupported.Store(true)
	}
	return false
}
