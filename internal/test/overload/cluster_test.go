//go:build system || invariants

// Package overload tests the flow control of writes, on simulated clusters whose volumes have a limited throughput.
package overload

import (
	"cmp"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/ring"
)

// A setup describes a cluster. The zero value has three nodes on volumes of 4 MB/s, with WAL buffers of 1 MiB.
type setup struct {
	nodes int
	// speed returns the bytes per second of a node's volume.
	speed func(node int) int64
	// writesBack makes the volumes start a transfer when they are asked to write back, as Linux does.
	writesBack bool
	// memory is each node's MemoryBytes, which sets the size of its WAL buffer.
	memory    int64
	distance  func(from, to int) time.Duration
	link      func(from, to int) kvtest.Link
	configure func(node int, o *kvstore.Options)
}

// equalVolumes returns a setup.speed that is the same for all nodes.
func equalVolumes(bytesPerSecond int64) func(int) int64 {
	return func(int) int64 { return bytesPerSecond }
}

func (s setup) run(t *testing.T, seed uint64, scenario func(c *kvtest.Cluster)) {
	configure := func(i int, o *kvstore.Options) {
		v := &volume{FS: o.FS, bytesPerSecond: 4e6, writesBack: s.writesBack}
		if s.speed != nil {
			v.bytesPerSecond = s.speed(i)
		}
		o.FS = v
		o.MemoryBytes = cmp.Or(s.memory, 16<<20)
		if s.configure != nil {
			s.configure(i, o)
		}
	}
	options := &kvtest.Options{Nodes: cmp.Or(s.nodes, 3), Stall: time.Hour, Distance: s.distance, Link: s.link, Configure: configure}
	kvtest.Run(t, seed, options, func(c *kvtest.Cluster) {
		c.Settle()
		time.Sleep(5 * time.Second)
		scenario(c)
	})
}

// node returns node i, modulo the number of nodes.
func node(c *kvtest.Cluster, i int) *kvstore.DB { return c.Node(i % len(c.Nodes())).DB() }

// missedWrites returns how many acknowledged writes some owner did not store.
func missedWrites(c *kvtest.Cluster) (missed int) {
	for _, n := range c.Running() {
		m := n.DB().Metrics()
		missed += int(m.HintsKept + m.HintsYielded + m.HintsDropped)
	}
	return missed
}

func refusedWrites(c *kvtest.Cluster) (refused int) {
	for _, n := range c.Running() {
		refused += int(n.DB().Metrics().RefusedWrites)
	}
	return refused
}

func partitionOf(r *ring.Ring, key string) int { return r.Partition(ring.Token(key)) }

// equalDistances returns a setup.distance that is the same between any two nodes.
func equalDistances(d time.Duration) func(from, to int) time.Duration {
	return func(from, to int) time.Duration {
		if from == to {
			return 0
		}
		return d
	}
}

// A lockedLog collects log lines.
type lockedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedLog) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

func (l *lockedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *lockedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// A volume completes one sync after another, each in the time that its bytes need.
type volume struct {
	vfs.FS
	bytesPerSecond int64
	writesBack     bool

	mu     sync.Mutex
	freeAt time.Time
}

func (v *volume) Create(name string) (vfs.File, error) { return v.wrap(v.FS.Create(name)) }

func (v *volume) OpenReadWrite(name string) (vfs.File, error) {
	return v.wrap(v.FS.OpenReadWrite(name))
}

func (v *volume) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &volumeFile{File: f, volume: v}, nil
}

// enqueue starts a transfer, and returns how long the volume needs for the earlier ones and this one.
func (v *volume) enqueue(bytes int64) time.Duration {
	v.mu.Lock()
	defer v.mu.Unlock()
	wait := max(time.Until(v.freeAt), 0) + time.Duration(bytes*int64(time.Second)/v.bytesPerSecond)
	v.freeAt = time.Now().Add(wait)
	return wait
}

type volumeFile struct {
	vfs.File
	volume *volume
	dirty  atomic.Int64
}

func (f *volumeFile) WriteAt(p []byte, off int64) (int, error) {
	f.dirty.Add(int64(len(p)))
	return f.File.WriteAt(p, off)
}

func (f *volumeFile) WriteBack(off, n int64) {
	if f.volume.writesBack {
		n = min(n, f.dirty.Load())
		f.dirty.Add(-n)
		f.volume.enqueue(n)
	}
}

func (f *volumeFile) Sync() error {
	time.Sleep(f.volume.enqueue(f.dirty.Swap(0)))
	return f.File.Sync()
}

func (f *volumeFile) SyncData() error {
	time.Sleep(f.volume.enqueue(f.dirty.Swap(0)))
	return f.File.SyncData()
}
