//go:build system || invariants

package power

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"syscall"
)

const (
	diskBytes   = 1 << 30
	sectorBytes = 512
	blockBytes  = 4096
)

// A fault is what happens to a machine.
type fault string

const (
	powerCut fault = "power cuts"
	kill     fault = "kills"        // only the process is killed
	ioError  fault = "I/O errors"   // a few requests fail
	thinFull fault = "full devices" // a thin-provisioned device cannot allocate new blocks
)

// failsRequests reports whether f makes the disk return errors. The other faults stop the disk.
func (f fault) failsRequests() bool { return f == ioError || f == thinFull }

// A disk has a write cache, as a real one has. When the power goes, what was written since the last
// flush may be kept, lost, or torn by sectors.
//
// A power cut has three steps, because a kernel cannot be made to forget a mount:
//
//	running --stop--> stopped --cut--> draining --boot--> running
//
// A stopped disk answers no write or flush, so nothing more can be acknowledged while the node is killed.
// A draining one answers again, so that the file system can be unmounted. Boot undoes all of that.
type disk struct {
	// changed is signalled when the fault strikes and when the file is closed. It has a capacity of 1.
	changed chan<- struct{}

	mu      sync.Mutex // guards all that follows
	resumed sync.Cond
	random  *rand.Rand
	image   []byte
	mapped  []bool        // for each block, whether it was ever written
	cache   []cachedWrite // since the last flush
	handles int           // how often the file is open

	stopped   bool
	draining  bool
	beforeCut int // while draining, how many writes of the cache came before the cut

	armed  fault // the pending fault, or empty
	left   int   // requests until the fault fires; for thinFull, blocks
	errors int   // how many requests an ioError is still to fail
	struck bool
	failed bool // a request has failed since the last boot
}

type cachedWrite struct {
	off      int
	old, new []byte
}

// newDisk returns a zeroed disk. Its image is outside the Go heap, where its size would delay garbage collection.
func newDisk(seed uint64, changed chan<- struct{}) (*disk, error) {
	image, err := syscall.Mmap(-1, 0, diskBytes, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return nil, err
	}
	d := &disk{changed: changed, random: rand.New(rand.NewPCG(seed, 0)), image: image, mapped: make([]bool, diskBytes/blockBytes)}
	d.resumed.L = &d.mu
	return d, nil
}

// free unmaps the image. The disk must no longer be served.
func (d *disk) free() error { return syscall.Munmap(d.image) }

// arm schedules a fault to fire after the given number of requests. With zero, a power cut or kill fires
// immediately.
func (d *disk) arm(f fault, after int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.armed, d.left, d.struck = f, after, false
	d.errors = 1 + d.random.IntN(3)
	if after == 0 && !f.failsRequests() {
		d.stopped = true
		d.strikeLocked()
	}
}

// stop blocks all further writes and flushes.
func (d *disk) stop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stopped = true
}

// mend ends the fault and resumes the disk without losing data.
func (d *disk) mend() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mendLocked()
}

func (d *disk) mendLocked() {
	d.armed, d.stopped = "", false
	d.resumed.Broadcast()
}

// cut moves a stopped disk to the draining state.
func (d *disk) cut() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.draining, d.beforeCut = true, len(d.cache)
	d.mendLocked()
}

// boot resets the disk to its state after the power cut. It keeps none, all, some writes or some sectors of the
// write cache.
//
// Metadata is not torn, since it is not the file system that is under test. XFS may refuse to mount
// with a torn block of a directory, and a superblock's checksum covers several sectors.
func (d *disk) boot() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i := len(d.cache) - 1; i >= 0; i-- {
		copy(d.image[d.cache[i].off:], d.cache[i].old)
	}
	const nothing, all, someWrites, someSectors = 0, 1, 2, 3
	kept := d.random.IntN(4)
	for _, w := range d.cache[:d.beforeCut] {
		switch {
		case kept == nothing:
		case kept == someSectors && !d.isMetadataLocked(w.off, w.new):
			copy(d.image[w.off:], d.tornLocked(w.off, w.new))
		case kept == all || d.random.IntN(2) == 0:
			copy(d.image[w.off:], w.new)
		}
	}
	d.cache, d.draining, d.failed = nil, false, false
}

// hasStruck reports whether the fault that was armed last has struck.
func (d *disk) hasStruck() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.struck
}

// hasFailed reports whether a request has failed since the last boot.
func (d *disk) hasFailed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.failed
}

// inUse reports whether anybody, such as a loop device, has the file open.
func (d *disk) inUse() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.handles > 0
}

// countHandles notes that the file was opened, or with -1 that it was closed.
func (d *disk) countHandles(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.handles += n
	d.signal()
}

// appendTo appends n bytes from off on, or fewer at the end of the disk.
func (d *disk) appendTo(dst []byte, off, n int) []byte {
	d.mu.Lock()
	defer d.mu.Unlock()
	return append(dst, d.image[min(off, diskBytes):min(off+n, diskBytes)]...)
}

func (d *disk) write(off int, p []byte) syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.waitLocked()
	hasRoom := d.mapLocked(off, len(p))
	if !hasRoom {
		return syscall.ENOSPC
	}
	// Do not fail metadata writes. That would shut the file system down and test little.
	fails := d.failLocked(!d.isMetadataLocked(off, p))
	if fails {
		if d.random.IntN(2) == 0 {
			d.cacheLocked(off, d.tornLocked(off, p))
		}
		return syscall.EIO
	}
	d.cacheLocked(off, bytes.Clone(p))
	d.countLocked()
	return 0
}

func (d *disk) flush() syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.countLocked()
	// Fail flushes only rarely, because that usually shuts the file system down.
	fails := d.failLocked(d.random.IntN(8) == 0)
	if fails {
		return syscall.EIO
	}
	if !d.draining {
		d.cache = nil
	}
	return 0
}

// cacheLocked applies a write to the image and records it in the write cache. It retains p.
func (d *disk) cacheLocked(off int, p []byte) {
	d.cache = append(d.cache, cachedWrite{off: off, old: bytes.Clone(d.image[off:][:len(p)]), new: p})
	copy(d.image[off:], p)
}

// tornLocked returns what lies at off once about half of the sectors of p are written there.
func (d *disk) tornLocked(off int, p []byte) []byte {
	torn := bytes.Clone(d.image[off:][:len(p)])
	for i := 0; i < len(p); i += sectorBytes {
		if d.random.IntN(2) == 0 {
			copy(torn[i:], p[i:min(i+sectorBytes, len(p))])
		}
	}
	return torn
}

// countLocked counts a request towards a power cut or a kill, and holds it while the disk is stopped.
func (d *disk) countLocked() {
	if d.armed == powerCut || d.armed == kill {
		d.left--
		if d.left == 0 {
			d.stopped = true
			d.strikeLocked()
		}
	}
	d.waitLocked()
}

func (d *disk) waitLocked() {
	for d.stopped {
		d.resumed.Wait()
	}
}

// failLocked counts a request towards an armed ioError, and reports whether the request fails. It fails only if
// suitable is true.
func (d *disk) failLocked(suitable bool) bool {
	if d.armed != ioError {
		return false
	}
	d.left--
	if d.left > 0 || d.errors == 0 || !suitable {
		return false
	}
	d.errors--
	d.failed = true
	d.strikeLocked()
	return true
}

// mapLocked allocates a write's blocks on the thin-provisioned device, and reports whether there was enough space.
func (d *disk) mapLocked(off, n int) bool {
	for b := off / blockBytes; b*blockBytes < off+n; b++ {
		if d.armed == thinFull && !d.mapped[b] {
			if d.left == 0 {
				d.failed = true
				d.strikeLocked()
				return false
			}
			d.left--
		}
		d.mapped[b] = true
	}
	return true
}

// isMetadataLocked guesses whether a write contains a superblock, journal block or other file-system metadata.
func (d *disk) isMetadataLocked(off int, p []byte) bool {
	const ext4JournalMagic, xfsMagic, btrfsMagic = "\xc0\x3b\x39\x98", "XFSB", "_BHRfS_M"
	// XFS and btrfs put the volume's UUID into each such block. Both superblocks have it at the same offset.
	uuid := func(superblock []byte) []byte { return superblock[32:48] }
	xfs, btrfs := d.image, d.image[64<<10:]
	switch {
	case bytes.HasPrefix(xfs, []byte(xfsMagic)):
		return bytes.Contains(p, uuid(xfs))
	case bytes.HasPrefix(btrfs[64:], []byte(btrfsMagic)):
		return bytes.Contains(p, uuid(btrfs))
	}
	return off < blockBytes || bytes.HasPrefix(p, []byte(ext4JournalMagic))
}

func (d *disk) strikeLocked() {
	d.struck = true
	d.signal()
}

func (d *disk) signal() {
	select {
	case d.changed <- struct{}{}:
	default:
	}
}
