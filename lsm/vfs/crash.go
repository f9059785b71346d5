package vfs

import (
	"encoding/binary"
	"math/bits"
)

// Crash gives the disk as a power cut at this instant may leave it: a file
// system of its own, everything on it durable, nothing open or locked. What
// goes on in m afterwards, also through open handles, does not change it.
//
// Content that was synced is there. Each change since may be there, missing or
// torn (see tear), whatever became of the others. Of the operations in each
// directory since its SyncDir a prefix is there; a rename between directories
// happened in both or in neither.
//
// The fate of a change is a hash of both seeds, the name its file was created
// with, its content and its number in that file: it does not depend on what
// happens to other files, nor on the order in which goroutines came.
//
// It costs a few words for each file and directory; contents are shared.
func (m *Mem) Crash(seed uint64) *Mem {
	return m.crash(mix(m.seed, seed), tearUnsynced, writeIntact)
}

// Tears is how many ways there are to tear a write.
const Tears = int(numTearKinds - cutByte)

// CrashTorn is Crash, but that every write which is not durable is torn, in one of
// Tears ways.
func (m *Mem) CrashTorn(seed uint64, way int) *Mem {
	return m.crash(mix(m.seed, seed), tearUnsynced, cutByte+tearKind(way))
}

// CrashSynced gives the kindest outcome of a power cut: everything is there,
// as if all had been synced, but for what a failed sync lost.
func (m *Mem) CrashSynced() *Mem { return m.crash(m.seed, keepUnsynced, writeIntact) }

// Strict gives the harshest outcome of a power cut: nothing that was not
// synced is there.
func (m *Mem) Strict() *Mem { return m.crash(m.seed, dropUnsynced, writeIntact) }

type crashMode uint8

const (
	tearUnsynced crashMode = iota
	keepUnsynced
	dropUnsynced
)

// A crashBuilder computes the disk after a power cut. It runs under the lock of the
// old file system; the new one is not public yet.
type crashBuilder struct {
	seed     uint64
	mode     crashMode
	tearKind tearKind // of each write that is torn; whole: drawn
	from     *Mem
	to       *Mem
	nodes    map[*node]*node // old to new
}

func (m *Mem) crash(seed uint64, o crashMode, w tearKind) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &crashBuilder{seed: seed, mode: o, tearKind: w, from: m, to: NewMem(seed), nodes: make(map[*node]*node)}
	c.to.mu.capacity = m.mu.capacity
	var dirs []*node
	c.collectUnsyncedDirs(m.mu.root, &dirs)
	for _, d := range dirs {
		d.survivingOps = c.chooseSurvivingOps(d)
	}
	for _, d := range dirs {
		c.dropPartialRenames(d)
	}
	c.to.mu.root = c.nodeAfterCrash(m.mu.root)
	return c.to
}

// collectUnsyncedDirs finds the directories that have operations pending. One that was
// removed, and may come back, has none.
func (c *crashBuilder) collectUnsyncedDirs(d *node, dirs *[]*node) {
	if len(d.undo) > 0 {
		*dirs = append(*dirs, d)
	}
	for _, child := range d.entries {
		c.collectUnsyncedDirs(child, dirs)
	}
}

// chooseSurvivingOps chooses how many operations of a directory survive.
func (c *crashBuilder) chooseSurvivingOps(d *node) uint64 {
	switch {
	case c.mode == keepUnsynced:
		return d.ordinal
	case c.mode == dropUnsynced:
		return d.synced
	}
	h := mix(mixString(c.seed, d.originalName), d.synced)
	for _, op := range d.undo {
		for _, ch := range op.changes {
			h = mixString(h, ch.name)
		}
	}
	return d.synced + h%uint64(len(d.undo)+1)
}

// dropPartialRenames drops, with each half of a rename that is lost, its other half.
func (c *crashBuilder) dropPartialRenames(d *node) {
	for _, op := range d.undo {
		twin := op.otherHalf
		if twin == nil {
			continue
		}
		here := op.seq < d.survivingOps
		there := twin.seq < twin.dir.survivingOps
		if here && !there {
			d.survivingOps = op.seq
			c.dropPartialRenames(d)
			return
		}
		if there && !here {
			twin.dir.survivingOps = twin.seq
			c.dropPartialRenames(twin.dir)
		}
	}
}

// nodeAfterCrash gives the node of the new file system for one of the old.
func (c *crashBuilder) nodeAfterCrash(old *node) *node {
	n := c.nodes[old]
	if n == nil {
		n = &node{originalName: old.originalName, ordinal: old.ordinal, synced: old.ordinal}
		c.nodes[old] = n
		if old.isDir() {
			entries := old.entriesAfterCrash()
			n.entries = make(map[string]*node, len(entries))
			for name, child := range entries {
				n.entries[name] = c.nodeAfterCrash(child)
			}
		} else {
			n.disk = c.contentAfterCrash(old)
			n.cached = n.disk.snapshot()
			c.to.mu.used += n.cached.blocks
		}
	}
	n.links++
	return n
}

// contentAfterCrash is the content of a file on the disk.
func (c *crashBuilder) contentAfterCrash(n *node) content {
	disk := n.disk.snapshot()
	if c.mode == tearUnsynced {
		for i := range n.failed {
			c.applyUnsyncedEdit(&n.failed[i], n, &disk)
		}
	}
	for i := range n.pending {
		switch c.mode {
		case tearUnsynced:
			c.applyUnsyncedEdit(&n.pending[i], n, &disk)
		case keepUnsynced:
			n.pending[i].apply(&disk)
		}
	}
	return disk
}

// applyUnsyncedEdit lets an edit reach the disk, or not, or in part.
func (c *crashBuilder) applyUnsyncedEdit(e *edit, n *node, disk *content) {
	if e.sum == 0 {
		e.sum = mixBytes(mix(mix(uint64(e.kind), uint64(e.off)), uint64(e.size)), e.data)
	}
	rng := hashRand(mix(mix(mixString(c.seed, n.originalName), e.sum), e.ordinal))
	if e.kind == editWrite {
		kind := c.tearKind
		if kind == writeIntact {
			kind = randomTearKind(&rng)
		}
		applyTornWrite(e, kind, rng, disk)
	} else if rng.int64N(2) == 0 {
		e.apply(disk)
	}
}

// A tearKind is what a power cut did to a write.
type tearKind uint8

const (
	writeIntact    tearKind = iota // all of it is there
	writeMissing                   // nothing of it is there
	cutByte                        // it ends at some byte
	cutSector                      // it ends at a sector
	zeroTail                       // the rest is zeroes: the size grew before the data came
	garbageTail                    // the rest is what the blocks held before
	staleTail                      // the rest is what another place of the file holds
	missingHead                    // it begins at some sector
	someSectors                    // some of its sectors are there
	garbageSectors                 // some are there, the others are garbage
	allZeros                       // all zeroes
	allGarbage                     // all garbage
	numTearKinds
)

// untornWeight is how many times as likely a write is there whole, or missing, as it
// is to be torn in one given way: so that long sequences survive too.
const untornWeight = 4

func randomTearKind(rng *hashRand) tearKind {
	w := rng.int64N(int64(numTearKinds) + 2*(untornWeight-1))
	switch {
	case w < untornWeight:
		return writeIntact
	case w < 2*untornWeight:
		return writeMissing
	}
	return tearKind(w - 2*(untornWeight-1))
}

// applyTornWrite writes what the cut left of a write. It changes no byte outside of it.
func applyTornWrite(e *edit, kind tearKind, rng hashRand, disk *content) {
	cut := int(rng.int64N(int64(len(e.data))))
	if kind != cutByte {
		cut = roundDownToSector(e.off, cut)
	}
	switch kind {
	case writeIntact:
		disk.writeAt(e.data, e.off)
	case writeMissing:
	case cutByte, cutSector:
		disk.writeAt(e.data[:cut], e.off)
	case zeroTail, allZeros, garbageTail, allGarbage, staleTail:
		disk.writeAt(corruptTail(kind, e.data, cut, &rng, disk), e.off)
	case missingHead:
		disk.writeAt(e.data[cut:], e.off+int64(cut))
	case someSectors, garbageSectors:
		eachSector(e.off, len(e.data), func(lo, hi int) {
			part := e.data[lo:hi]
			if rng.int64N(2) == 0 {
				if kind == someSectors {
					return
				}
				part = make([]byte, hi-lo)
				rng.fill(part)
			}
			disk.writeAt(part, e.off+int64(lo))
		})
	}
}

// corruptTail gives a write whose rest, from cut, or whose whole is something else.
func corruptTail(w tearKind, data []byte, cut int, rng *hashRand, disk *content) []byte {
	if w == allZeros || w == allGarbage {
		cut = 0
	}
	p := make([]byte, len(data))
	copy(p, data[:cut])
	switch w {
	case garbageTail, allGarbage:
		rng.fill(p[cut:])
	case staleTail:
		disk.readAt(p[cut:], rng.int64N(disk.size/sectorBytes+1)*sectorBytes)
	}
	return p
}

// roundDownToSector moves cut, an index into a write at off, down to a sector of the
// file, or to the start of the write.
func roundDownToSector(off int64, cut int) int {
	return max(0, cut-int((off+int64(cut))%sectorBytes))
}

// eachSector calls do for each part of a write at off that is in one sector.
func eachSector(off int64, n int, do func(lo, hi int)) {
	for lo := 0; lo < n; {
		hi := min(n, lo+sectorBytes-int((off+int64(lo))%sectorBytes))
		do(lo, hi)
		lo = hi
	}
}

// mix folds v into h: a multiplication and the finalizer of splitmix64 (Steele,
// Lea, Flood: Fast Splittable Pseudorandom Number Generators, OOPSLA 2014).
func mix(h, v uint64) uint64 {
	h = (bits.RotateLeft64(h, 25) ^ v) + 0x9e3779b97f4a7c15
	h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
	h = (h ^ h>>27) * 0x94d049bb133111eb
	return h ^ h>>31
}

func mixBytes(h uint64, p []byte) uint64 {
	h = mix(h, uint64(len(p)))
	for ; len(p) >= 8; p = p[8:] {
		h = mix(h, binary.LittleEndian.Uint64(p))
	}
	for _, b := range p {
		h = mix(h, uint64(b))
	}
	return h
}

func mixString(h uint64, s string) uint64 {
	h = mix(h, uint64(len(s)))
	for i := range len(s) {
		h = mix(h, uint64(s[i]))
	}
	return h
}

// A hashRand is a sequence of draws that a hash determines.
type hashRand uint64

func (s *hashRand) next() uint64 {
	*s = hashRand(mix(uint64(*s), 1))
	return uint64(*s)
}

// int64N draws from [0, n); n must be positive.
func (s *hashRand) int64N(n int64) int64 { return int64(s.next() % uint64(n)) }

func (s *hashRand) fill(p []byte) {
	for i := range p {
		p[i] = byte(s.next())
	}
}
