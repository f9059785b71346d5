package wal

import (
	"bytes"
	"fmt"
	"path"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// Replay delivers a commit group only once a later group records it as durable. With an asynchronous sync policy,
// that can be a whole segment later. To limit memory use, Replay keeps only the positions of the waiting groups and
// reads them a second time.

// A commitGroupRange is a run of consecutive valid commit groups in one segment.
type commitGroupRange struct {
	segment, salt uint64
	off           int64  // offset of the first group
	first, last   uint64 // sequence numbers, inclusive
}

// start returns the log position at which the unread part of s begins. It is valid only after readNextGroup has
// read from s.
func (s *commitGroupRange) start() Position {
	return Position{Segment: s.segment, Sequence: s.first - 1, End: s.off}
}

// An UnsyncedTail refers to the commit groups at the end of the log that may never have been synced. The caller
// must write their records again before making them visible, because after a failed sync they may exist only in the
// page cache.
type UnsyncedTail struct {
	// Bytes is the size of the records.
	Bytes int64

	fs     vfs.FS
	dir    string
	ranges []commitGroupRange
}

// AppendRecords reads the records, and appends them to dst.
func (t UnsyncedTail) AppendRecords(dst []byte) ([]byte, error) {
	if t.Bytes == 0 {
		return dst, nil
	}
	dst = slices.Grow(dst, int(t.Bytes))
	r := commitGroupRereader{fs: t.fs, dir: t.dir}
	defer r.close()
	collect := func(_ uint64, _ int64, records []byte) error {
		dst = append(dst, records...)
		return nil
	}
	for _, s := range t.ranges {
		for s.first <= s.last {
			if err := r.readNextGroup(&s, collect); err != nil {
				return nil, err
			}
		}
	}
	return dst, nil
}

// A commitGroupRereader reads already verified commit groups a second time. It keeps one segment open at a time.
type commitGroupRereader struct {
	fs   vfs.FS
	dir  string
	file *segmentFile // nil if none is open
}

func (r *commitGroupRereader) close() {
	if r.file != nil {
		r.file.f.Close()
		r.file = nil
	}
}

// readNextGroup passes the records of the first commit group of s to visit and removes that group from s.
func (r *commitGroupRereader) readNextGroup(s *commitGroupRange, visit Visitor) error {
	if r.file == nil || r.file.number != s.segment {
		r.close()
		file, err := openSegment(r.fs, r.dir, s.segment)
		if err != nil {
			return err
		}
		r.file = file
	}
	size, err := r.file.reread(s.salt, s.off, visit)
	if err != nil {
		return err
	}
	s.off += size
	s.first++
	return nil
}

// openSegment opens a segment file without reading from it.
func openSegment(fs vfs.FS, dir string, number uint64) (*segmentFile, error) {
	s := &segmentFile{name: path.Join(dir, base.LogName(number)), number: number}
	f, err := fs.Open(s.name)
	if err != nil {
		return nil, fmt.Errorf("lsm: opening a log segment: %w", err)
	}
	s.readWindow, err = newReadWindow(f)
	if err != nil {
		f.Close()
		return nil, s.wrapReadError(err)
	}
	return s, nil
}

// reread passes the records of the commit group at off to visit, in several calls if the group is large, and
// returns the group's size. It verifies the checksum again, because the kernel may have evicted the pages of a
// failed sync since the first read. A mismatch is not reported as corruption: the next Replay will find the true
// end of the log.
func (s *segmentFile) reread(salt uint64, off int64, visit Visitor) (size int64, err error) {
	changed := func() error {
		return fmt.Errorf("lsm: %s has changed at offset %d while it was read; check the disk and try again", s.name, off)
	}
	h, ok, err := s.readGroupHeader(s.number, salt, off)
	if err != nil {
		return 0, s.wrapReadError(err)
	}
	if !ok {
		return 0, changed()
	}
	var records []byte
	for at, end := off+GroupHeaderBytes, off+h.bytes(); ; {
		b, err := s.bytes(at, min(windowBytes, end-at))
		if err != nil {
			return 0, s.wrapReadError(err)
		}
		h.sum = base.ExtendChecksum(h.sum, b)
		records = append(records, b...)
		at += int64(len(b))
		start := at - int64(len(records))
		if at == end {
			if h.sum != h.want {
				return 0, changed()
			}
			return h.bytes(), visit(s.number, start, records)
		}
		if n := completeRecordsLen(records); n > 0 {
			if err := visit(s.number, start, records[:n]); err != nil {
				return 0, err
			}
			records = bytes.Clone(records[n:])
		}
	}
}

// completeRecordsLen returns the length of the longest prefix of b that consists of complete records.
func completeRecordsLen(b []byte) (n int) {
	for {
		_, size, err := base.DecodeRecord(b[n:])
		if err != nil {
			return n
		}
		n += size
	}
}
