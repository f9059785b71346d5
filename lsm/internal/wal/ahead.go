package wal

import (
	"fmt"

	"example.com/kvstore/lsm/vfs"
)

// A log with WriterOptions.Ahead prepares the place of its groups, so that a small one costs a
// write of the pages that it touches and nothing else.
//
//   - Blocks that were never written are filled with zeros, many at a time. Otherwise each sync
//     has the file system note that they are written now, which costs half as much again.
//   - What lies ahead is dropped from the system's cache. Linux keeps a large read or write in
//     large folios, and each group would make a whole one dirty.
//   - So is what lies behind, a little at a time. To drop a whole segment when it is recycled would
//     take a core for 10 ms.
//   - A group goes past that cache where the file allows it. Elsewhere a page is written whole before
//     a group ends in it, or it would be read from the disk first.
//
// Invariant: zeros go only behind the last group, and only to space that the segment has.

const (
	pageBytes = 4 << 10
	// As much is filled at a time as the segment holds, within these bounds.
	firstAheadBytes, aheadBytes = 16 << 10, 256 << 10
)

var zeros [aheadBytes]byte

// roundDownToPage gives the offset of the page that holds the byte at off.
func roundDownToPage(off int64) int64 { return off - off%pageBytes }

// roundUpToPage gives the offset of the first page that holds no byte before off.
func roundUpToPage(off int64) int64 { return roundDownToPage(off + pageBytes - 1) }

// A directFile can append in whole pages, past the system's cache.
type directFile interface {
	AppendDirect(p []byte, off int64) (taken bool, err error)
}

// writeGroup writes a sealed group behind the last one.
func (w *Writer) writeGroup(b []byte) error {
	end := w.off + int64(len(b))
	if f, ok := w.file.(directFile); ok && w.o.Ahead && roundUpToPage(end) <= w.size {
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

// zeroLastPage zeroes the last page of the next group, which ends at end, unless the last group
// reaches into that page.
func (w *Writer) zeroLastPage(end int64) error {
	page := roundDownToPage(end - 1)
	if !w.o.Ahead || page < w.off {
		return nil
	}
	return w.writeZeros(page, page+pageBytes)
}

// zeroFillAhead writes zeros behind the last group, which are synced with it, when that
// has come to blocks that were never written.
func (w *Writer) zeroFillAhead() error {
	if !w.o.Ahead || w.off <= w.filled || w.off >= w.size {
		return nil
	}
	ahead := min(max(w.off, firstAheadBytes), aheadBytes) // a short run writes few zeros
	w.filled = min(roundDownToPage(w.off+ahead), w.size)
	w.zeroed = true
	return w.writeZeros(roundUpToPage(w.off), w.filled)
}

// writeZeros writes zeros to [from, to). Without room the groups do without.
func (w *Writer) writeZeros(from, to int64) error {
	if from >= to || to > w.size {
		return nil
	}
	if _, err := w.file.WriteAt(zeros[:to-from], from); err != nil && !vfs.Lacking(err) {
		return fmt.Errorf("lsm: filling the log: %w", err)
	}
	return nil
}

// uncacheSynced follows a sync. It drops the zeros ahead, and groups that lie well behind.
func (w *Writer) uncacheSynced() {
	if w.zeroed {
		uncache(w.file, w.off, 0)
		w.zeroed = false
	}
	if behind := w.off - w.off%aheadBytes - aheadBytes; w.o.Ahead && behind > w.cachedFrom {
		uncache(w.file, w.cachedFrom, behind-w.cachedFrom)
		w.cachedFrom = behind
	}
}

// uncache drops n synced bytes of f from the system's cache, where that can be done; 0 is all behind off.
func uncache(f vfs.File, off, n int64) {
	if cached, ok := f.(interface{ Uncache(off, n int64) }); ok {
		cached.Uncache(off, n)
	}
}
