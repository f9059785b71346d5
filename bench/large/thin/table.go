package thin

import (
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

// A stored table is
//
//	step* | offset u32[cells+1] | true size u64
//
// A step is uvarint(n<<1) and n bytes, or uvarint(n<<1|1) and a uvarint position in the pad. No step crosses the end of
// a cell of the true content, and the offsets locate each cell's first step. So a reader keeps nothing in memory.
const (
	cellBytes     = 32 << 10
	maxUnwritten  = 256 << 10
	offsetBytes   = 4
	trueSizeBytes = 8
)

// These are the kinds of steps.
const (
	literalStep   = 0
	referenceStep = 1
)

var errNotAppending = errors.New("thin: a table can only be appended to")

// A table is an open table file. It can be written from start to end, and read once it is synced or closed.
type table struct {
	vfs.File
	size    int64 // the true size
	indexAt int64 // the end of the written steps

	unwritten, index []byte
	isUnsaved        bool
	lastPiece        int // the length of the last reference
}

func openTable(f vfs.File) (*table, error) {
	t := &table{File: f}
	stored, err := f.Size()
	if err != nil || stored < trueSizeBytes {
		return t, err
	}
	var end [trueSizeBytes]byte
	if _, err := f.ReadAt(end[:], stored-trueSizeBytes); err != nil {
		return nil, err
	}
	t.size = int64(binary.LittleEndian.Uint64(end[:]))
	cells := (t.size + cellBytes - 1) / cellBytes
	t.indexAt = stored - trueSizeBytes - offsetBytes*(cells+1)
	if t.size < 0 || t.indexAt < 0 || t.indexAt > stored {
		// The writer was killed before it synced the table.
		t.size = 0
	}
	return t, nil
}

func (t *table) WriteAt(p []byte, off int64) (int, error) {
	if off != t.size {
		return 0, errNotAppending
	}
	t.isUnsaved = true
	for rest := p; len(rest) > 0; {
		at, from, n := findPiece(rest, t.lastPiece)
		for literal := rest[:at]; len(literal) > 0; {
			part := t.beginStep(len(literal), literalStep)
			t.unwritten = append(t.unwritten, literal[:part]...)
			literal = literal[part:]
		}
		for left := n; left > 0; {
			part := t.beginStep(left, referenceStep)
			t.unwritten = binary.AppendUvarint(t.unwritten, uint64(from+n-left))
			left -= part
		}
		if n > 0 {
			t.lastPiece = n
		}
		rest = rest[at+n:]
	}
	if len(t.unwritten) < maxUnwritten {
		return len(p), nil
	}
	return len(p), t.writeSteps()
}

// beginStep starts a step of up to n bytes, and returns how many fit into the cell.
func (t *table) beginStep(n int, kind uint64) int {
	used := int(t.size % cellBytes)
	if used == 0 {
		t.index = binary.LittleEndian.AppendUint32(t.index, uint32(t.indexAt)+uint32(len(t.unwritten)))
	}
	n = min(n, cellBytes-used)
	t.unwritten = binary.AppendUvarint(t.unwritten, uint64(n)<<1|kind)
	t.size += int64(n)
	return n
}

func (t *table) writeSteps() error {
	_, err := t.File.WriteAt(t.unwritten, t.indexAt)
	t.indexAt += int64(len(t.unwritten))
	t.unwritten = t.unwritten[:0]
	return err
}

// Sync makes the table readable. It survives the end of the process, but not of the machine.
func (t *table) Sync() error {
	if !t.isUnsaved {
		return nil
	}
	if err := t.writeSteps(); err != nil {
		return err
	}
	t.isUnsaved = false
	end := binary.LittleEndian.AppendUint32(t.index, uint32(t.indexAt))
	end = binary.LittleEndian.AppendUint64(end, uint64(t.size))
	_, err := t.File.WriteAt(end, t.indexAt)
	return err
}

var scratch = sync.Pool{New: func() any { return new([]byte) }}

func (t *table) readStored(buf *[]byte, from, to int64) ([]byte, error) {
	if int64(cap(*buf)) < to-from {
		*buf = make([]byte, 2*(to-from))
	}
	_, err := t.File.ReadAt((*buf)[:to-from], from)
	return (*buf)[:to-from], err
}

func (t *table) ReadAt(p []byte, off int64) (int, error) {
	if t.isUnsaved {
		return 0, errors.New("thin: a table was read before it was synced")
	}
	want := p[:max(0, min(int64(len(p)), t.size-off))]
	if len(want) > 0 {
		if err := t.decode(want, off); err != nil {
			return 0, err
		}
	}
	if len(want) < len(p) {
		return len(want), io.EOF
	}
	return len(p), nil
}

// decode fills p with the true content at off. The range must be within the table.
func (t *table) decode(p []byte, off int64) error {
	buf := scratch.Get().(*[]byte)
	defer scratch.Put(buf)
	firstCell := off / cellBytes
	lastCell := (off + int64(len(p)) - 1) / cellBytes
	// The offset after that of the last cell is where its steps end.
	index, err := t.readStored(buf, t.indexAt+offsetBytes*firstCell, t.indexAt+offsetBytes*(lastCell+2))
	if err != nil {
		return err
	}
	begin := binary.LittleEndian.Uint32(index)
	end := binary.LittleEndian.Uint32(index[len(index)-offsetBytes:])
	steps, err := t.readStored(buf, int64(begin), int64(end))
	if err != nil {
		return err
	}
	for skip := int(off % cellBytes); len(p) > 0; {
		head, width := binary.Uvarint(steps)
		n := int(head >> 1)
		content := steps[width:]
		if head&1 == literalStep {
			steps = content[n:]
		} else {
			from, width := binary.Uvarint(content)
			steps = content[width:]
			content = pad[from:]
		}
		copied := copy(p, content[min(skip, n):n])
		p = p[copied:]
		skip = max(skip-n, 0)
	}
	return nil
}

func (t *table) Truncate(size int64) error {
	if size != t.size {
		return errNotAppending
	}
	return nil
}

func (t *table) Close() error              { return errors.Join(t.Sync(), t.File.Close()) }
func (t *table) SyncData() error           { return t.Sync() }
func (t *table) Size() (int64, error)      { return t.size, nil }
func (t *table) Allocate(_, _ int64) error { return errNotAppending }
func (t *table) WriteBack(_, _ int64)      {}
func (t *table) ReadAhead(_, _ int64)      {}
