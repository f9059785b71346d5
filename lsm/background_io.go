package lsm

import (
	"sync"
	"time"

	"example.com/kvstore/lsm/vfs"
)

// A volume has one queue, so a get or a WAL sync waits for every transfer that was issued before it. At 125 MB/s, a
// megabyte takes 8 ms. While callers are active, flushes, compactions and scrubs therefore use short transfers,
// and their reads wait for each other in the process instead of in the volume's queue.

const (
	// shortTransferBytes takes about a millisecond on a cloud volume. Smaller transfers would use up its operations.
	shortTransferBytes = 128 << 10
	// maxTurnWait limits how long a background read waits for the others. A volume with high latency needs concurrent
	// reads.
	maxTurnWait = 5 * time.Millisecond
	// maxReadWithoutTurn exempts small reads from waiting. An earlier piece has usually loaded their bytes.
	maxReadWithoutTurn = 32 << 10

	// callWindow is the interval over which calls are counted. It spans the stalls that long transfers cause.
	callWindow = 500 * time.Millisecond
	// minCallsPerSecond is the rate of reads and commits from which callers count as active.
	minCallsPerSecond = 20
	// maxLogBytesPerSecond is the write rate above which background work needs the throughput of long transfers.
	maxLogBytesPerSecond = 8 << 20
	// maxShortTransferPressure is the compaction backlog, on a scale from 0 to 1, at which flushes are about to stall.
	maxShortTransferPressure = 0.9
)

// callerActivity remembers whether the last callWindow had many calls that wrote little.
type callerActivity struct {
	sync.Mutex
	since         time.Duration // start of the current window
	calls, logged uint64        // totals at the start of the window
	light         bool
}

// needsShortTransfers reports whether callers would notice long transfers, and compactions can keep up without them.
func (t *Tree) needsShortTransfers() bool {
	a := &t.pacing.callers
	a.Lock()
	defer a.Unlock()
	if window := t.timeSinceOpen() - a.since; window >= callWindow {
		calls := uint64(t.pacing.readers.total()) + t.stats.groups.Load()
		logged := t.stats.logBytes.Load()
		isActive := float64(calls-a.calls) >= minCallsPerSecond*window.Seconds()
		a.light = isActive && float64(logged-a.logged) <= maxLogBytesPerSecond*window.Seconds()
		a.since += window
		a.calls = calls
		a.logged = logged
	}
	return a.light && t.compactionPressure() < maxShortTransferPressure
}

// maxTableTransferBytes returns how much a table's writer may pass to the disk at once, or 0 if there is no limit.
func (t *Tree) maxTableTransferBytes() int {
	if t.needsShortTransfers() {
		return shortTransferBytes
	}
	return 0
}

// A backgroundFile is a table's file as compactions and scrubs read it.
type backgroundFile struct {
	vfs.File
	t *Tree
}

// readInBackground makes the later reads of o go through a backgroundFile. Cold tables are exempt, because their
// slow volume needs the kernel's read-ahead, and its reads would hold up those of the main volume.
func (o *openTable) readInBackground(t *Tree) {
	if !o.file.f.Cold {
		o.Reader = o.WithFile(backgroundFile{o.file.file, t})
	}
}

func (f backgroundFile) ReadAt(p []byte, off int64) (n int, err error) {
	if !f.t.needsShortTransfers() {
		return f.File.ReadAt(p, off)
	}
	for n < len(p) && err == nil {
		var read int
		read, err = f.readPiece(p[n:], off+int64(n))
		n += read
	}
	return n, err
}

// readPiece reads into p, but not beyond the next multiple of shortTransferBytes in the file.
func (f backgroundFile) readPiece(p []byte, off int64) (int, error) {
	if len(p) > maxReadWithoutTurn {
		select {
		case f.t.pacing.readTurn <- struct{}{}:
			defer func() { <-f.t.pacing.readTurn }()
		case <-time.After(maxTurnWait):
		}
	}
	// Request the piece explicitly. A read that missed the page cache would start the kernel's read-ahead, which can be
	// megabytes. The part beyond p saves an operation when the job continues there.
	size := shortTransferBytes - off%shortTransferBytes
	f.ReadAhead(off, size)
	return f.File.ReadAt(p[:min(int64(len(p)), size)], off)
}
