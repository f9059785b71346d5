package vfs

import (
	"encoding/binary"
	"math/bits"

	"example.com/kvstore/internal/base/run"
)

// Crash returns a state in which a power failure at this instant could leave the disk. The result is a separate
// file system in which everything is durable and nothing is open or locked. Later changes to m, including through
// open files, do not affect it.
//
// Synced content survives. Each unsynced change is independently kept, lost or torn. In each directory, a prefix of
// the operations since the last SyncDir survives. A rename between two directories survives in both or in neither.
//
// The outcome of a change is a hash of both seeds, the file's original name, and the change's content and sequence
// number in that file. It does not depend on other files or on goroutine scheduling.
//
// Crash allocates a few words per file and directory; contents are shared.
func (m *Mem) Crash(seed uint64) *Mem {
	return m.crash(mixHash(m.seed, seed), tearUnsynced, writeIntact)
}

// Tears is the number of ways in which CrashTorn can tear a write.
const Tears = int(numTearKinds - cutByte)

// CrashTorn is like Crash, but applies the same pattern of partial loss to every unsynced write. tearPattern must
// be in [0, Tears).
func (m *Mem) CrashTorn(seed uint64, tearPattern int) *Mem {
	return m.crash(mixHash(m.seed, seed), tearUnsynced, cutByte+tearKind(tearPattern))
}

// CrashSynced returns the best-case result of a power failure. Everything survives, except data that a failed sync
// lost.
func (m *Mem) CrashSynced() *Mem { return m.crash(m.seed, keepUnsynced, writeIntact) }

// Strict returns the worst-case result of a power failure. Only synced data survives.
func (m *Mem) Strict() (syncedDataOnly *Mem) { return m.crash(m.seed, dropUnsynced, writeIntact) }

type crashMode uint8

const (
	tearUnsynced crashMode = iota
	keepUnsynced
	dropUnsynced
)

// A crashSimulator computes the state of the disk after a power failure. It runs with the old file system locked. The
// new file system is not shared yet.
type crashSimulator struct {
	seed uint64
	mode crashMode
	// tearKind is applied to every unsynced write. The value writeIntact means that a kind is chosen at random for
	// each write.
	tearKind tearKind
	to       *Mem
	nodes    map[*inode]*inode // maps old nodes to their copies
}

func (m *Mem) crash(seed uint64, mode crashMode, tear tearKind) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &crashSimulator{seed: seed, mode: mode, tearKind: tear, to: NewMem(seed), nodes: make(map[*inode]*inode)}
	c.to.mu.capacity = m.mu.capacity
	var dirs []*inode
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

// collectUnsyncedDirs appends the directories with unsynced operations to dirs. It need not visit removed
// directories, because Remove makes the operations inside them durable.
func (c *crashSimulator) collectUnsyncedDirs(d *inode, dirs *[]*inode) {
	if len(d.undo) > 0 {
		*dirs = append(*dirs, d)
	}
	for _, child := range d.entries {
		c.collectUnsyncedDirs(child, dirs)
	}
}

// chooseSurvivingOps returns the number of a directory's operations that survive the crash.
func (c *crashSimulator) chooseSurvivingOps(d *inode) uint64 {
	switch {
	case c.mode == keepUnsynced:
		return d.ordinal
	case c.mode == dropUnsynced:
		return d.synced
	}
	h := mixHash(mixString(c.seed, d.originalName), d.synced)
	for _, op := range d.undo {
		for _, ch := range op.changes {
			h = mixString(h, ch.name)
		}
	}
	return d.synced + h%uint64(len(d.undo)+1)
}

// dropPartialRenames keeps renames between directories atomic: if one half is lost in the crash, it drops the other
// half too.
func (c *crashSimulator) dropPartialRenames(d *inode) {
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

// nodeAfterCrash returns the copy of old in the new file system, creating it if necessary.
func (c *crashSimulator) nodeAfterCrash(old *inode) *inode {
	n := c.nodes[old]
	if n == nil {
		n = &inode{originalName: old.originalName, ordinal: old.ordinal, synced: old.ordinal}
		c.nodes[old] = n
		if old.isDir() {
			entries := old.entriesAfterCrash()
			n.entries = make(map[string]*inode, len(entries))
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

// contentAfterCrash returns the content that file n has on disk after the crash.
func (c *crashSimulator) contentAfterCrash(n *inode) fileContent {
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

// applyUnsyncedEdit pseudo-randomly applies all, part or none of e to disk.
func (c *crashSimulator) applyUnsyncedEdit(e *fileEdit, n *inode, disk *fileContent) {
	if e.sum == 0 {
		e.sum = mixBytes(mixHash(mixHash(uint64(e.kind), uint64(e.off)), uint64(e.size)), e.data)
	}
	rng := hashRand(mixHash(mixHash(mixString(c.seed, n.originalName), e.sum), e.ordinal))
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

// A tearKind describes what a power failure does to an unsynced write.
type tearKind uint8

const (
	writeIntact    tearKind = iota // The whole write survives.
	writeMissing                   // The whole write is lost.
	cutByte                        // The write is cut off at an arbitrary byte.
	cutSector                      // The write is cut off at a sector boundary.
	zeroTail                       // The write ends in zeros, because the file grew before the data arrived.
	garbageTail                    // The write ends in garbage, standing for the blocks' previous contents.
	staleTail                      // The write ends in data from elsewhere in the file.
	missingHead                    // The write's leading sectors are lost.
	someSectors                    // A random subset of the sectors survives.
	garbageSectors                 // Some sectors survive, and the others contain garbage.
	allZeros
	allGarbage
	numTearKinds
)

// untornWeight is how many times more likely writeIntact and writeMissing are than each kind of torn write. The
// bias lets long sequences of writes survive sometimes.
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

// applyTornWrite writes the surviving part of e to disk. It changes no bytes outside the range of the write.
func applyTornWrite(e *fileEdit, kind tearKind, rng hashRand, disk *fileContent) {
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

// corruptTail returns a copy of data in which the bytes from offset cut onwards are replaced as kind specifies. For
// allZeros and allGarbage, it replaces every byte.
func corruptTail(kind tearKind, data []byte, cut int, rng *hashRand, disk *fileContent) []byte {
	if kind == allZeros || kind == allGarbage {
		cut = 0
	}
	p := make([]byte, len(data))
	copy(p, data[:cut])
	switch kind {
	case garbageTail, allGarbage:
		rng.fill(p[cut:])
	case staleTail:
		disk.readAt(p[cut:], rng.int64N(disk.size/sectorBytes+1)*sectorBytes)
	}
	return p
}

// roundDownToSector rounds cut, an index into a write at file offset off, down to a sector boundary or to the start
// of the write.
func roundDownToSector(off int64, cut int) int {
	return max(0, cut-int((off+int64(cut))%sectorBytes))
}

// eachSector splits a write of n bytes at off at sector boundaries and calls do for each part.
func eachSector(off int64, n int, do func(lo, hi int)) {
	for lo := 0; lo < n; {
		hi := min(n, lo+sectorBytes-int((off+int64(lo))%sectorBytes))
		do(lo, hi)
		lo = hi
	}
}

// mixHash folds v into h.
func mixHash(h, v uint64) uint64 {
	return run.MixBits(bits.RotateLeft64(h, 25) ^ v)
}

func mixBytes(h uint64, p []byte) uint64 {
	h = mixHash(h, uint64(len(p)))
	for ; len(p) >= 8; p = p[8:] {
		h = mixHash(h, binary.LittleEndian.Uint64(p))
	}
	for _, b := range p {
		h = mixHash(h, uint64(b))
	}
	return h
}

func mixString(h uint64, s string) uint64 {
	h = mixHash(h, uint64(len(s)))
	for i := range len(s) {
		h = mixHash(h, uint64(s[i]))
	}
	return h
}

// A hashRand is a deterministic random number generator seeded with a hash.
type hashRand uint64

func (s *hashRand) next() uint64 {
	*s = hashRand(mixHash(uint64(*s), 1))
	return uint64(*s)
}

// int64N returns a number in [0, n). n must be positive.
func (s *hashRand) int64N(n int64) int64 { return int64(s.next() % uint64(n)) }

func (s *hashRand) fill(p []byte) {
	for i := range p {
		p[i] = byte(s.next())
	}
}
