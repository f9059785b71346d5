package wal

import (
	"fmt"

	"example.com/kvstore/lsm/vfs"
)

// With WriterOptions.ZeroFillAhead, the Writer prepares the file so that syncing a small commit group writes only
// the pages that it touches.
//
//   - Blocks that were never written are zero-filled in bulk. Otherwise each sync would also update the file
//     system's metadata, which costs 50% more.
//   - Pages after the write offset are dropped from the page cache. Linux caches large reads and writes in large
//     folios, and each group would dirty a whole folio.
//   - Pages before the write offset are dropped too, a few at a time. Dropping a whole segment when it is recycled
//     would take 10 ms of CPU.
//   - Groups use direct I/O where possible. Otherwise the page in which a group ends is first written in full, so
//     that the kernel need not read it from disk.
//
// Invariant: zeros are written only after the last group, and only within the segment's allocated size.

const (
	pageBytes = 4 << 10
	// The log is zero-filled ahead of the write offset in growing steps, from firstAheadBytes up to aheadBytes.
	firstAheadBytes = 16 << 10
	aheadBytes      = 256 << 10
)

var zeros [aheadBytes]byte

func roundDownToPage(off int64) int64 { return off - off%pageBytes }

func roundUpToPage(off int64) int64 { return roundDownToPage(off + pageBytes - 1) }

// A directFile can append whole pages, bypassing the page cache.
type directFile interface {
	AppendDirect(p []byte, off int64) (taken bool, err error)
}

// writeGroup writes the encoded commit group b at the current offset.
func (w *Writer) writeGroup(b []byte) error {
	end := w.off + int64(len(b))
	if f, ok := w.file.(directFile); ok && w.o.ZeroFillAhead && roundUpToPage(end) <= w.size {
		taken, err := f.AppendDirect(b, w.off)
		if taken {
			return err
		}
	}
	if err := w.zeroLastPage(end); err != nil {
		return err
	}
	_, err := w.file.WriteAt(b, w.off)
	return err
}

// zeroLastPage avoids a disk read when the next commit group ends in the middle of a page. The kernel must read an
// uncached page before a partial write, so zeroLastPage first writes the whole page as zeros. It does nothing if
// the page already holds log data.
func (w *Writer) zeroLastPage(end int64) error {
	page := roundDownToPage(end - 1)
	if !w.o.ZeroFillAhead || page < w.off {
		return nil
	}
	return w.writeZeros(page, page+pageBytes)
}

// zeroFillAhead writes zeros after the last commit group once the log reaches blocks that were never written. The
// zeros are synced together with that group.
func (w *Writer) zeroFillAhead() error {
	if !w.o.ZeroFillAhead || w.off <= w.filled || w.off >= w.size {
		return nil
	}
	// Grow the step with the segment, so that a short-lived log writes few zeros.
	ahead := min(max(w.off, firstAheadBytes), aheadBytes)
	w.filled = min(roundDownToPage(w.off+ahead), w.size)
	w.zeroed = true
	return w.writeZeros(roundUpToPage(w.off), w.filled)
}

// writeZeros zeroes [from, to). It ignores a lack of space or memory, because the zeros are only an optimization.
func (w *Writer) writeZeros(from, to int64) error {
	if from >= to || to > w.size {
		return nil
	}
	if _, err := w.file.WriteAt(zeros[:to-from], from); err != nil && !vfs.Lacking(err) {
		return fmt.Errorf("lsm: zero-filling the log: %w", err)
	}
	return nil
}

// dropSyncedPagesFromCache runs after a sync. It drops newly zero-filled pages, and commit groups well before the
// write offset, from the page cache.
func (w *Writer) dropSyncedPagesFromCache() {
	if w.zeroed {
		dropFromPageCache(w.file, w.off, 0)
		w.zeroed = false
	}
	if behind := w.off - w.off%aheadBytes - aheadBytes; w.o.ZeroFillAhead && behind > w.cachedFrom {
		dropFromPageCache(w.file, w.cachedFrom, behind-w.cachedFrom)
		w.cachedFrom = behind
	}
}

// dropFromPageCache drops n synced bytes at off from the page cache, if f supports that. If n is 0, the range
// extends to the end of the file.
func dropFromPageCache(f vfs.File, off, n int64) {
	if cached, ok := f.(interface{ Uncache(off, n int64) }); ok {
		cached.Uncache(off, n)
	}
}
