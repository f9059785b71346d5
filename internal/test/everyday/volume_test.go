//go:build system || invariants

package everyday

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/lsm/vfs"
)

// These are the latencies of a healthy network volume in a cloud.
const (
	minRead = 2 * ms
	maxRead = 6 * ms
	minSync = 2 * ms
	maxSync = 8 * ms

	// One in hiccupEvery reads, and one in as many syncs, takes longer by hiccup.
	hiccup      = 150 * ms
	hiccupEvery = 1000
)

// A volume delays the operations of one node's disk. It serves any number of them at once, so it never queues.
// Hiccups come at a fixed distance, so that no seed makes a healthy disk a bad one.
type volume struct {
	mu     sync.Mutex
	random *rand.Rand
	reads  int
	syncs  int
}

func newVolume(seed uint64) *volume {
	random := rand.New(rand.NewPCG(seed, 0))
	return &volume{random: random, reads: random.IntN(hiccupEvery), syncs: random.IntN(hiccupEvery)}
}

// delay is a vfs.Hook.
func (v *volume) delay(op vfs.Op) error {
	time.Sleep(v.nextLatency(op.Kind))
	return nil
}

// nextLatency leaves out the usual time of a sync, which kvtest adds.
func (v *volume) nextLatency(kind vfs.Kind) (latency time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	switch {
	case kind == vfs.OpRead:
		v.reads++
		latency = minRead + time.Duration(v.random.Int64N(int64(maxRead-minRead)))
		if v.reads%hiccupEvery == 0 {
			latency += hiccup
		}
	case kind.Syncs():
		v.syncs++
		if v.syncs%hiccupEvery == 0 {
			latency = hiccup
		}
	}
	return latency
}

// A throughputLimit completes the syncs of one disk in turn, each in the time that its file's new bytes need.
type throughputLimit struct {
	bytesPerSecond int64

	mu       sync.Mutex
	unsynced map[string]int64 // bytes, by file name
	freeAt   time.Time
}

func newThroughputLimit(bytesPerSecond int64) *throughputLimit {
	return &throughputLimit{bytesPerSecond: bytesPerSecond, unsynced: map[string]int64{}}
}

// delay is a vfs.Hook.
func (l *throughputLimit) delay(op vfs.Op) error {
	time.Sleep(l.enqueue(op))
	return nil
}

// enqueue returns how long op must wait for its own transfer and for the earlier ones.
func (l *throughputLimit) enqueue(op vfs.Op) (wait time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case op.Kind == vfs.OpWrite:
		l.unsynced[op.Name] += op.Len
	case op.Kind.Syncs():
		transfer := time.Duration(l.unsynced[op.Name]) * time.Second / time.Duration(l.bytesPerSecond)
		delete(l.unsynced, op.Name)
		wait = max(time.Until(l.freeAt), 0) + transfer
		l.freeAt = time.Now().Add(wait)
	}
	return wait
}

// diskTraffic counts the work of all disks of a cluster.
type diskTraffic struct {
	operations atomic.Int64 // reads and syncs
	readBytes  atomic.Int64
}

// count is a vfs.Hook.
func (d *diskTraffic) count(op vfs.Op) error {
	switch {
	case op.Kind == vfs.OpRead:
		d.operations.Add(1)
		d.readBytes.Add(op.Len)
	case op.Kind.Syncs():
		d.operations.Add(1)
	}
	return nil
}
