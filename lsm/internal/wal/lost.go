package wal

import (
	"errors"
	"fmt"
	"io"
	"io/fs"

	"example.com/kvstore/lsm/internal/base"
)

// A SegmentFile describes the file of a segment that holds commit groups, or is about to.
type SegmentFile struct {
	Number uint64
	// MinBytes is a size that the file has had. A segment never shrinks while it is in use.
	MinBytes int64
}

// SegmentFiles returns the live segments and the prepared one. It may be called by any goroutine.
func (w *Writer) SegmentFiles() (files []SegmentFile) {
	w.free.Lock()
	defer w.free.Unlock()
	for _, n := range w.free.live {
		files = append(files, SegmentFile{n, max(w.free.sizes[n], headBytes)})
	}
	if w.free.ahead > 0 {
		files = append(files, w.free.prepared)
	}
	return files
}

// CheckSegmentFile returns the size of the file that has the segment's name. The error matches fs.ErrNotExist if there
// is no such file, and base.ErrTruncated if it is too short. Any other error proves nothing. It may be called by any
// goroutine.
//
// Set written if the segment may have been written since its last check. A write makes a truncated file grow again, so
// that only its missing head shows the truncation.
func (w *Writer) CheckSegmentFile(s SegmentFile, written bool) (size int64, err error) {
	name := w.name(s.Number)
	info, err := w.o.FS.Stat(name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if err == nil && info.Size >= s.MinBytes && !written {
		return info.Size, nil
	}
	// A network file system may answer Stat from its cache, but asks the server when a file is opened.
	f, err := w.o.FS.Open(name)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	size, err = f.Size()
	if err != nil {
		return 0, err
	}
	if size < s.MinBytes {
		return 0, fmt.Errorf("%s %w from %d to %d bytes", name, base.ErrTruncated, s.MinBytes, size)
	}
	var head [headBytes]byte
	if _, err := f.ReadAt(head[:], 0); err != nil && err != io.EOF {
		return 0, err
	}
	if head == [headBytes]byte{} {
		return 0, fmt.Errorf("%s %w, and has grown again", name, base.ErrTruncated)
	}
	return size, nil
}
