package vfs

import (
	"errors"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// directPage is the unit of direct writes, in the file and in memory.
	directPage = 4 << 10
	// maxDirectBytes bounds a direct write, and so the memory for it.
	maxDirectBytes = 1 << 20
)

// A directWriter appends to a file past the page cache (O_DIRECT). The device gets the same whole pages
// as from a write and a sync through the cache, but the kernel need not allocate, write back and free them.
type directWriter struct {
	tried bool     // The file is opened at most once.
	file  *os.File // This second descriptor is nil where direct writes are not to be had.
	// Invariant: pages begins with what the file holds from the last page boundary up to end.
	pages []byte
	end   int64
}

// AppendDirect writes p at off, and zeros from there to the next multiple of 4 KiB. That is durable only
// after a sync. If it is not taken, the caller must use WriteAt. The log looks for this method.
//
// The caller must be the file's only writer, and must never again write before the end of p once that
// has succeeded. AppendDirect must not run beside itself or Close.
func (f *osFile) AppendDirect(p []byte, off int64) (taken bool, err error) {
	d := &f.direct
	if !d.tried {
		d.tried, d.file = true, openDirect(f.file)
	}
	head := int(off % directPage)
	from := off - int64(head)
	used := head + len(p)
	if d.file == nil || used > maxDirectBytes {
		return false, nil
	}
	pages := d.reserve(used)
	if d.end != off {
		d.end = 0
		if _, err := f.file.ReadAt(pages[:head], from); err != nil {
			return false, nil
		}
	}
	copy(pages[head:], p)
	clear(pages[used:])
	_, err = d.file.WriteAt(pages, from)
	if errors.Is(err, unix.EINVAL) { // The file system has refused the form of the write.
		d.close()
		d.file = nil
		return false, nil
	}
	// A shortage may be the device's, after some pages were written, so the caller must not take it for
	// a refusal. Through the cache, a refusal comes from the write and such a failure from the sync.
	if Lacking(osError(err)) {
		return false, nil
	}
	if err == nil {
		copy(pages, pages[used-used%directPage:used])
		d.end = off + int64(len(p))
	}
	return true, osError(err)
}

// reserve gives whole, aligned pages for n bytes. They keep what they held.
func (d *directWriter) reserve(n int) []byte {
	n = (n + directPage - 1) / directPage * directPage
	if n > len(d.pages) {
		more := make([]byte, min(2*n, maxDirectBytes)+directPage)
		more = more[-uintptr(unsafe.Pointer(&more[0]))%directPage:]
		copy(more, d.pages)
		d.pages = more
	}
	return d.pages[:n]
}

// close has no error to tell, since each direct write has told its own.
func (d *directWriter) close() {
	if d.file != nil {
		_ = d.file.Close()
	}
}

// openDirect opens f again for direct writes, or gives nil. The file system must say that it takes them in
// pages (Linux 6.1), because some accept the flag and then imitate them slowly.
func openDirect(f *os.File) *os.File {
	var s unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, f.Name(), 0, unix.STATX_DIOALIGN, &s)
	if err != nil || s.Mask&unix.STATX_DIOALIGN == 0 || s.Dio_offset_align == 0 || max(s.Dio_offset_align, s.Dio_mem_align) > directPage {
		return nil
	}
	direct, err := openFile(f.Name(), os.O_WRONLY|unix.O_DIRECT)
	if err != nil {
		return nil
	}
	first, errFirst := f.Stat()
	second, errSecond := direct.Stat()
	if errFirst != nil || errSecond != nil || !os.SameFile(first, second) { // The name may be another file's by now.
		direct.Close()
		return nil
	}
	return direct
}
