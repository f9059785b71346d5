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
	return m.crash(mix(m.seed, seed), torn, whole)
}

// Tears is how many ways there are to tear a write.
const Tears = int(wounds - cutByte)

// CrashTorn is Crash, but that every write which is not durable is torn, in one of
// Tears ways.
func (m *Mem) CrashTorn(seed uint64, way int) *Mem {
	return m.crash(mix(m.seed, seed), torn, cutByte+wound(way))
}

// CrashSynced gives the kindest outcome of a power cut: everything is there,
// as if all had been synced, but for what a failed sync lost.
func (m *Mem) CrashSynced() *Mem { return m.crash(m.seed, kept, whole) }

// Strict gives the harshest outcome of a power cut: nothing that was not
// synced is there.
func (m *Mem) Strict() *Mem { return m.crash(m.seed, lost, whole) }

type outcome uint8

const (
	torn outcome = iota
	kept
	lost
)

// A crash computes the disk after a power cut. It runs under the lock of the
// old file system; the new one is not public yet.
type crash struct {
	seed    uint64
	outcome outcome
	wound   wound // of each write that is torn; whole: drawn
	from    *Mem
	to      *Mem
	nodes   map[*node]*node // old to new
}

func (m *Mem) crash(seed uint64, o outcome, w wound) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &crash{seed: seed, outcome: o, wound: w, from: m, to: NewMem(seed), nodes: make(map[*node]*node)}
	c.to.mu.capacity = m.mu.capacity
	var dirs []*node
	c.collect(m.mu.root, &dirs)
	for _, d := range dirs {
		d.keep = c.keep(d)
	}
	for _, d := range dirs {
		c.settle(d)
	}
	c.to.mu.root = c.survivor(m.mu.root)
	return c.to
}

// collect finds the directories that have operations pending. One that was
// removed, and may come back, has none.
func (c *crash) collect(d *node, dirs *[]*node) {
	if len(d.undo) > 0 {
		*dirs = append(*dirs, d)
	}
	for _, child := range d.entries {
		c.collect(child, dirs)
	}
}

// keep chooses how many operations of a directory survive.
func (c *crash) keep(d *node) uint64 {
	switch {
	case c.outcome == kept:
		return d.ordinal
	case c.outcome == lost:
		return d.synced
	}
	h := mix(mixString(c.seed, d.birth), d.synced)
	for _, op := range d.undo {
		for _, ch := range op.changes {
			h = mixString(h, ch.name)
		}
	}
	return d.synced + h%uint64(len(d.undo)+1)
}

// settle drops, with each half of a rename that is lost, its other half.
func (c *crash) settle(d *node) {
	for _, op := range d.undo {
		twin := op.twin
		if twin == nil {
			continue
		}
		here := op.seq < d.keep
		there := twin.seq < twin.dir.keep
		if here && !there {
			d.keep = op.seq
			c.settle(d)
			return
		}
		if there && !here {
			twin.dir.keep = twin.seq
			c.settle(twin.dir)
		}
	}
}

// survivor gives the node of the new file system for one of the old.
func (c *crash) survivor(old *node) *node {
	n := c.nodes[old]
	if n == nil {
		n = &node{birth: old.birth, ordinal: old.ordinal, synced: old.ordinal}
		c.nodes[old] = n
		if old.dir() {
			entries := old.survivors()
			n.entries = make(map[string]*node, len(entries))
			for name, child := range entries {
				n.entries[name] = c.survivor(child)
			}
		} else {
			n.disk = c.image(old)
			n.now = n.disk.snapshot()
			c.to.mu.used += n.now.blocks
		}
	}
	n.links++
	return n
}

// image is the content of a file on the disk.
func (c *crash) image(n *node) content {
	disk := n.disk.snapshot()
	if c.outcome == torn {
		for i := range n.failed {
			c.land(&n.failed[i], n, &disk)
		}
	}
	for i := range n.pending {
		switch c.outcome {
		case torn:
			c.land(&n.pending[i], n, &disk)
		case kept:
			n.pending[i].apply(&disk)
		}
	}
	return disk
}

// land lets an edit reach the disk, or not, or in part.
func (c *crash) land(e *edit, n *node, disk *content) {
	if e.sum == 0 {
		e.sum = mixBytes(mix(mix(uint64(e.kind), uint64(e.off)), uint64(e.size)), e.data)
	}
	fate := stream(mix(mix(mixString(c.seed, n.birth), e.sum), e.ordinal))
	if e.kind == editWrite {
		wound := c.wound
		if wound == whole {
			wound = drawWound(&fate)
		}
		tear(e, wound, fate, disk)
	} else if fate.below(2) == 0 {
		e.apply(disk)
	}
}

// A wound is what a power cut did to a write.
type wound uint8

const (
	whole          wound = iota // all of it is there
	missing                     // nothing of it is there
	cutByte                     // it ends at some byte
	cutSector                   // it ends at a sector
	zeroTail                    // the rest is zeroes: the size grew before the data came
	garbageTail                 // the rest is what the blocks held before
	staleTail                   // the rest is what another place of the file holds
	headless                    // it begins at some sector
	sectors                     // some of its sectors are there
	garbageSectors              // some are there, the others are garbage
	zeroes                      // all zeroes
	garbage                     // all garbage
	wounds
)

// likely is how many times as likely a write is there whole, or missing, as it
// is to be torn in one given way: so that long sequences survive too.
const likely = 4

func drawWound(fate *stream) wound {
	w := fate.below(int64(wounds) + 2*(likely-1))
	switch {
	case w < likely:
		return whole
	case w < 2*likely:
		return missing
	}
	return wound(w - 2*(likely-1))
}

// tear writes what the cut left of a write. It changes no byte outside of it.
func tear(e *edit, wound wound, fate stream, disk *content) {
	cut := int(fate.below(int64(len(e.data))))
	if wound != cutByte {
		cut = sectorBelow(e.off, cut)
	}
	switch wound {
	case whole:
		disk.writeAt(e.data, e.off)
	case missing:
	case cutByte, cutSector:
		disk.writeAt(e.data[:cut], e.off)
	case zeroTail, zeroes, garbageTail, garbage, staleTail:
		disk.writeAt(substitute(wound, e.data, cut, &fate, disk), e.off)
	case headless:
		disk.writeAt(e.data[cut:], e.off+int64(cut))
	case sectors, garbageSectors:
		eachSector(e.off, len(e.data), func(lo, hi int) {
			part := e.data[lo:hi]
			if fate.below(2) == 0 {
				if wound == sectors {
					return
				}
				part = make([]byte, hi-lo)
				fate.fill(part)
			}
			disk.writeAt(part, e.off+int64(lo))
		})
	}
}

// substitute gives a write whose rest, from cut, or whose whole is something else.
func substitute(w wound, data []byte, cut int, fate *stream, disk *content) []byte {
	if w == zeroes || w == garbage {
		cut = 0
	}
	p := make([]byte, len(data))
	copy(p, data[:cut])
	switch w {
	case garbageTail, garbage:
		fate.fill(p[cut:])
	case staleTail:
		disk.readAt(p[cut:], fate.below(disk.size/sectorBytes+1)*sectorBytes)
	}
	return p
}

// sectorBelow moves cut, an index into a write at off, down to a sector of the
// file, or to the start of the write.
func sectorBelow(off int64, cut int) int {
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

// A stream is a sequence of draws that a hash determines.
type stream uint64

func (s *stream) next() uint64 {
	*s = stream(mix(uint64(*s), 1))
	return uint64(*s)
}

// below draws from [0, n); n must be positive.
func (s *stream) below(n int64) int64 { return int64(s.next() % uint64(n)) }

func (s *stream) fill(p []byte) {
	for i := range p {
		p[i] = byte(s.next())
	}
}
