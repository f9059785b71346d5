package vfs

import (
	"sync"

	"golang.org/x/sys/unix"

	"example.com/kvstore/internal/base/run"
)

// A thread that waits for a fast disk keeps its processor, as Go counts them: the read ends before the
// runtime notices. So the disk would get only as many reads at a time as there are cores, and all other
// goroutines would wait. A small read therefore asks the page cache first. If that lacks something, the
// read is started, and other goroutines run, and start theirs, before this one waits.

// maxSmallReadBytes bounds those reads. Larger ones are of scans, for which the system reads ahead.
const maxSmallReadBytes = 12 << 10

// missedReads keeps a read from waiting behind goroutines that compute.
var missedReads run.Courtesy

// A cachedRead is one such attempt. They are pooled, with their functions, so that a read allocates nothing.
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

// readNoWait reads what the page cache has, and starts to fetch the rest.
func (r *cachedRead) readNoWait(fd uintptr) {
	r.n, r.err = unix.Preadv2(int(fd), r.into[:], r.off, unix.RWF_NOWAIT)
	if r.err == unix.EAGAIN {
		r.n = 0
		r.err = nil
	}
	if want := len(r.into[0]); r.err == nil && r.n < want {
		_ = unix.Fadvise(int(fd), r.off, int64(want), unix.FADV_WILLNEED) // only some kernels have begun by now
	}
}

// readCached reports whether it has filled p from the page cache. If not, an ordinary read has to follow,
// which also meets any error.
func (f *osFile) readCached(p []byte, off int64) bool {
	if len(p) == 0 || len(p) > maxSmallReadBytes || off < 0 || f.noWaitUnsupported.Load() {
		return false
	}
	r := cachedReads.Get().(*cachedRead)
	r.into[0], r.off = p, off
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
	default: // the kernel or the file system does not offer it
		f.noWaitUnsupported.Store(true)
	}
	return false
}
