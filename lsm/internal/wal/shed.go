package wal

import (
	"errors"
	"fmt"

	"example.com/kvstore/lsm/vfs"
)

// Shed removes the segments that wait to be recycled, for a log that is not written to. It
// may be called by any goroutine.
func (w *Writer) Shed() error {
	w.free.Lock()
	remove := w.free.idle
	w.free.idle = nil
	for _, s := range remove {
		delete(w.free.filled, s)
	}
	w.free.Unlock()
	for _, s := range remove {
		if err := w.o.FS.Remove(w.name(s)); err != nil {
			return fmt.Errorf("lsm: removing a log segment: %w", err)
		}
	}
	return nil
}

// Shrink removes all segments that are not in use, and lets the next ones be as small as the first.
// It may be called by any goroutine.
func (w *Writer) Shrink() error {
	w.free.Lock()
	w.free.room, w.free.largest = 0, 0
	w.free.Unlock()
	return errors.Join(w.Shed(), w.DropNext())
}

// Largest is the size of the largest segment that was made since the last Shrink. It may be called by
// any goroutine.
func (w *Writer) Largest() int64 {
	w.free.Lock()
	defer w.free.Unlock()
	return w.free.largest
}

// cut gives back what a segment that is used again had outgrown, for a large group.
func (w *Writer) cut(f vfs.File, s *segment) error {
	size, err := f.Size()
	if err != nil || size <= w.o.SegmentBytes {
		return err
	}
	s.filled = min(s.filled, w.o.SegmentBytes)
	return f.Truncate(w.o.SegmentBytes)
}
