package lsm

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
)

// A rank says which parts of tables keep their memory when there is not enough: the lower ones.
// Tokens are hashes, so all tables of a run are read equally often, and what a part saves for each
// of its bytes is known beforehand. The filter of an upper run has its level as its rank: it saves
// two reads of every get, and the smaller the run, the fewer bytes that takes.
type rank int

const (
	// indexRank is that of all indexes. They save one read of a get that finds its key.
	indexRank rank = compaction.Bottom + iota
	// bottomRank is that of the filters of bottoms, which help only when a key is absent.
	bottomRank
	// fileRank stands for the descriptors, which are bounded by their number.
	fileRank
)

// A part is what a table may have or do without: its open file, its filter or its index. It has a
// count of those who need it: one for being the table's current one, one for each pin.
type part struct {
	file   vfs.File // one of these three
	filter *table.Filter
	index  *table.Index

	f      *tableFile
	slot   *atomic.Pointer[part] // where f has it
	rank   rank
	bytes  int64
	shares int // of a filter: see shares.go
	pins   atomic.Int64
	used   atomic.Bool // a file, since the clock's hand was here
	at     int         // its place among those of its rank; guarded by metadata.mu
	gone   uint64      // the moment of grace when it was taken out
}

// pinned gives the part in a slot with a pin, or nil. The caller is in the grace.
func pinned(slot *atomic.Pointer[part]) *part {
	p := slot.Load()
	if p != nil {
		p.pins.Add(1)
	}
	return p
}

// release gives up a pin. The last one frees or closes the part. p may be nil.
func (p *part) release() error {
	switch {
	case p == nil || p.pins.Add(-1) > 0:
	case p.filter != nil:
		p.filter.Free()
	case p.index != nil:
		p.index.Free()
	default:
		err := p.file.Close()
		if p.f.handles.Add(-1) == -discarded {
			err = errors.Join(err, p.f.dispose())
		}
		if err != nil {
			return fmt.Errorf("lsm: closing a table: %w", err)
		}
	}
	return nil
}

// metadata bounds what tables hold in memory, and their open files.
//
// The outline of a table that was read stays. Its filter and index are loaded while they fit,
// and give way only to outlines and to parts of a lower rank. So no read has to load what another
// one has pushed out. Files are closed by CLOCK, and opened again when they are needed.
//
// Readers ask a filter within the grace, without a pin; what does I/O, or stays
// long, pins. So a part is freed when the grace has passed after it was
// taken out, and the last pin is gone.
//
// The bounds hold for what is not pinned: with r reads at a time there may be r
// tables more, and maxGoing parts that wait for the grace.
type metadata struct {
	limit  int64 // bytes
	extra  int64 // bytes beyond limit, only for the filters of upper runs
	files  int
	grace  grace
	shared table.Shared
	// room is, from indexRank on, what the outlines and the parts up to that rank leave.
	room [fileRank]atomic.Int64
	// shares is, for each level of upper runs, how much of a filter is loaded.
	shares [indexRank]atomic.Int32

	opens, evictions atomic.Uint64

	mu struct {
		sync.Mutex
		parts    [fileRank + 1][]*part
		bytes    [fileRank + 1]int64
		upper    [indexRank]filterSizes // of the tables whose outlines are loaded
		outlines int64                  // their bytes
		hand     int                    // of the clock, among the files
		going    []*part                // taken out, waiting for the grace
	}
}

const (
	// maxGoing bounds the parts that were taken out and wait for the grace. Readers
	// that are in it are not waiting for anything but a processor.
	maxGoing = 4
	// largeReads bounds the reads of large blocks at one time, each of which takes their size.
	largeReads = 16
)

// fits reports whether a part of that rank and size is to be loaded.
func (m *metadata) fits(r rank, bytes int64) bool { return bytes <= m.room[r].Load() }

// add puts a part into its slot, unless that is taken. It evicts parts to make room, perhaps the
// new one, and returns those whose grace period has passed, for the caller to release. The caller
// must not be between grace.enter and leave.
func (m *metadata) add(p *part) (free []*part, ok bool) {
	m.mu.Lock()
	if !p.slot.CompareAndSwap(nil, p) {
		m.mu.Unlock()
		return nil, false
	}
	p.at = len(m.mu.parts[p.rank])
	m.mu.parts[p.rank] = append(m.mu.parts[p.rank], p)
	m.mu.bytes[p.rank] += p.bytes
	if p.rank == fileRank {
		m.closeFilesLocked(p)
	} else {
		m.trimLocked()
	}
	return m.unlock(), true
}

// addOutline is add for the outline of a table.
func (m *metadata) addOutline(f *tableFile, o *table.Outline) (free []*part) {
	m.mu.Lock()
	if f.outline.CompareAndSwap(nil, o) {
		f.outlineBytes = o.Bytes()
		m.mu.outlines += f.outlineBytes
		f.counted = f.filterRank()
		m.countFilterLocked(f.counted, o, 1)
		m.trimLocked()
	}
	return m.unlock()
}

// unlock releases mu once few enough parts wait for the grace, and gives those that have passed it.
func (m *metadata) unlock() (free []*part) {
	free = m.passedLocked()
	for len(m.mu.going) > maxGoing {
		m.mu.Unlock()
		runtime.Gosched()
		m.mu.Lock()
		free = append(free, m.passedLocked()...)
	}
	m.mu.Unlock()
	return free
}

// trimLocked takes out filters and indexes until the rest is within the limit, and sets room.
func (m *metadata) trimLocked() {
	left := max(m.limit+m.extra-m.mu.outlines, 0)
	for r := range fileRank {
		if r == indexRank {
			left = max(left-m.extra, 0)
		}
		if r < indexRank {
			left -= m.shareLocked(r, left)
			continue
		}
		for n := len(m.mu.parts[r]); n > 0 && m.mu.bytes[r] > left; n-- {
			m.evictLocked(m.mu.parts[r][n-1])
		}
		left -= m.mu.bytes[r]
		m.room[r].Store(left)
	}
}

// closeFilesLocked takes out files until the rest is within the bound; all but keep.
func (m *metadata) closeFilesLocked(keep *part) {
	for spared := 0; len(m.mu.parts[fileRank]) > max(m.files, 1); {
		ring := m.mu.parts[fileRank]
		m.mu.hand %= len(ring)
		if p := ring[m.mu.hand]; p == keep || p.used.Swap(false) && spared < 2*len(ring) {
			m.mu.hand++
			spared++
		} else {
			m.evictLocked(p)
		}
	}
}

func (m *metadata) evictLocked(p *part) {
	m.removeLocked(p)
	p.slot.Store(nil)
	p.gone = m.grace.now()
	m.mu.going = append(m.mu.going, p)
	m.evictions.Add(1)
}

func (m *metadata) removeLocked(p *part) {
	all := m.mu.parts[p.rank]
	last := all[len(all)-1]
	all[p.at], last.at = last, p.at
	all[len(all)-1] = nil
	m.mu.parts[p.rank] = all[:len(all)-1]
	m.mu.bytes[p.rank] -= p.bytes
}

// forget takes out all of a table that no version has any more, so that nobody can be in it
// without a pin. It gives the parts for the caller to release, also those that wait for the grace.
func (m *metadata) forget(f *tableFile) (free []*part) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, slot := range [...]*atomic.Pointer[part]{&f.file, &f.filter, &f.index} {
		if p := slot.Swap(nil); p != nil {
			m.removeLocked(p)
			free = append(free, p)
		}
	}
	if f.outlineBytes > 0 {
		m.countFilterLocked(f.counted, f.outline.Load(), -1)
	}
	m.mu.outlines -= f.outlineBytes
	f.outlineBytes = 0
	m.trimLocked()
	m.mu.going = slices.DeleteFunc(m.mu.going, func(p *part) bool {
		if p.f == f {
			free = append(free, p)
		}
		return p.f == f
	})
	return append(free, m.passedLocked()...)
}

// close gives what was taken out and not freed yet, when all readers have ended.
func (m *metadata) close() (free []*part) {
	m.mu.Lock()
	defer m.mu.Unlock()
	free, m.mu.going = m.mu.going, nil
	return free
}

// held is what is counted now: bytes in memory, those of the outlines among them, and open files.
func (m *metadata) held() (bytes, outlines int64, files int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	bytes, files = m.mu.outlines, len(m.mu.parts[fileRank])
	for _, n := range m.mu.bytes {
		bytes += n
	}
	for _, p := range m.mu.going {
		if bytes += p.bytes; p.rank == fileRank {
			files++
		}
	}
	return bytes, m.mu.outlines, files
}

// passedLocked gives the parts that were taken out long enough ago.
func (m *metadata) passedLocked() (free []*part) {
	for len(m.mu.going) > 0 && m.grace.passed(m.mu.going[0].gone) {
		free = append(free, m.mu.going[0])
		m.mu.going[0] = nil
		m.mu.going = m.mu.going[1:]
	}
	return free
}
