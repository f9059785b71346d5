package table

import "example.com/kvstore/lsm/vfs"

// tailReadBytes is how much of the end of a table is read at once. That is its footer and properties, and for a
// table of up to a few thousand records also its index and filter.
const tailReadBytes = 16 << 10

// A tailCachedFile is a file whose last bytes are cached in memory.
type tailCachedFile struct {
	vfs.File
	from int64
	tail []byte
}

// WithCachedTail reads the end of a table and returns a file that serves reads of that part from memory. Otherwise
// loading a table takes six small reads, and on a volume with few IOPS each of them queues behind foreground reads.
//
// If the read fails, WithCachedTail returns f itself, because the error may be in a block that loading does not need.
func WithCachedTail(f vfs.File, m Meta) vfs.File {
	size := min(m.Bytes, tailReadBytes)
	t := &tailCachedFile{File: f, from: int64(m.Bytes - size), tail: make([]byte, size)}
	if n, _ := f.ReadAt(t.tail, t.from); n < len(t.tail) {
		return f
	}
	return t
}

// ReadAt goes to the file unless all of b lies in the tail.
func (t *tailCachedFile) ReadAt(b []byte, off int64) (int, error) {
	start := off - t.from
	if start < 0 || start+int64(len(b)) > int64(len(t.tail)) {
		return t.File.ReadAt(b, off)
	}
	return copy(b, t.tail[start:]), nil
}
