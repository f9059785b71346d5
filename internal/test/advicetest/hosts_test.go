//go:build system || invariants

package advicetest

import (
	"fmt"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/lsm/vfs"
)

// limitsLook is long enough for a node to check its resource limits at least once.
const limitsLook = 11 * time.Second

// A host stands in for the operating system of the machine 0: its disk, its memory and its /proc.
type host struct {
	vfs.FS
	memory     atomic.Int64
	outOfFiles atomic.Bool
}

// simulateHost replaces vfs.OS with a fake host until the test case ends. Only a node whose Options.Seed is zero
// consults it.
func (w *world) simulateHost() *host {
	system := vfs.OS
	w.T.Cleanup(func() { vfs.OS = system })
	w.host = &host{FS: w.Node(0).Disk()}
	vfs.OS = w.host
	w.rewire[0] = func(o *kvstore.Options) { o.Seed = 0 }
	return w.host
}

func (h *host) Memory() int64 { return h.memory.Load() }

func (h *host) List(dir string) ([]string, error) {
	if dir == "/proc/self/fd" && h.outOfFiles.Load() {
		return nil, vfs.ErrExhausted
	}
	return h.FS.List(dir)
}

// useUpBudget makes the host report that the process uses all of the node's MemoryBytes.
func (w *world) useUpBudget() {
	w.NoError(w.host.MkdirAll("/proc/self"))
	f, err := w.host.Create("/proc/self/status")
	w.NoError(err)
	_, err = f.WriteAt(fmt.Appendf(nil, "Name:\tkvctl\nRssAnon:\t%d kB\n", w.settings[0].MemoryBytes>>10), 0)
	w.NoError(err)
	w.NoError(f.Close())
}

// runOnHost runs machine 0 for a few writes and returns its Status.Advice. It bypasses kvtest, whose wrappers would
// hide that the node's directory and archive are on the host's file system.
func (w *world) runOnHost() (advice string) {
	o := w.settings[0]
	o.FS, o.Transport = w.host, w.networks[0]
	db, err := kvstore.Open("/node", &o)
	w.NoError(err)
	defer func() { w.NoError(db.Close()) }()
	w.NoError(db.Ready(w.ctx))
	for range 12 {
		n, _ := w.ledger.next()
		w.writeTo(db, n)
		time.Sleep(writeEvery)
	}
	s, err := db.Status(w.ctx)
	w.NoError(err)
	return s.Advice
}

// formOnHost creates a stopped single-node cluster on machine 0, configured to archive to a directory on its host.
func (w *world) formOnHost(archive string) {
	w.simulateHost()
	w.form(0)
	w.stop(0)
	w.NoError(w.host.MkdirAll("/volume"))
	w.archiveTo(kvstore.DirBucket(archive))
}

// startWithBareMountPoint runs a node while its archive's directory is empty. What was there is in /unmounted.
func startWithBareMountPoint(w *world) {
	w.formOnHost("/volume")
	w.Empty(w.runOnHost())
	w.NoError(w.host.Rename("/volume", "/unmounted"))
	w.NoError(w.host.MkdirAll("/volume"))
	w.note(w.runOnHost())
}

var volumeRows = []row{
	{
		name:  "the archive's volume is lost",
		cause: startWithBareMountPoint,
		says:  []string{"if it is lost, restart this node"},
		remedy: func(w *world) {
			w.Empty(w.runOnHost())
			w.start(0)
		},
	},
	{
		name: "the archive is in the node's directory",
		cause: func(w *world) {
			w.formOnHost("/node/archive")
			w.note(w.runOnHost())
		},
		says: []string{"is inside this node's directory"},
		remedy: func(w *world) {
			w.archiveTo(kvstore.DirBucket("/volume/archive"))
			w.Empty(w.runOnHost())
			w.start(0)
		},
	},
	{
		name:  "the archive's volume is mounted late",
		cause: startWithBareMountPoint,
		says:  []string{"is written there again"},
		remedy: func(w *world) {
			w.NoError(w.host.Rename("/volume", "/aside"))
			w.NoError(w.host.Rename("/unmounted", "/volume"))
			w.copyDir(w.host, "/aside", w.host, "/volume")
			w.Empty(w.runOnHost())
			w.start(0)
		},
	},
}

// watch follows the keys with a prefix at the machine 0, until the node stops.
func (w *world) watch(prefix string) (ended <-chan error) {
	last := make(chan error, 1)
	db := w.db()
	go func() {
		var err error
		for _, err = range db.Watch(w.ctx, kvstore.Prefix(prefix)) {
		}
		last <- err
	}()
	return last
}

// restartWithMemory restarts machine 0 with a new memory budget, reads keys to load its indexes, and waits for the
// next limit check.
func (w *world) restartWithMemory(bytes int64) {
	w.settings[0].MemoryBytes = bytes
	w.restart(0)
	for k := range 100 {
		_, err := w.db().Get(w.ctx, fmt.Sprintf("key-%012d", k))
		w.NoError(err)
	}
	time.Sleep(limitsLook)
}

var limitRows = []row{
	{
		name: "the budget is more than the container has",
		cause: func(w *world) {
			w.simulateHost().memory.Store(6 << 20)
			w.form(0)
		},
		says: []string{"is more than the machine or container has"},
		remedy: func(w *world) {
			w.settings[0].MemoryBytes = 4 << 20
			w.restart(0)
		},
	},
	{
		name: "the process nears the memory of its container",
		cause: func(w *world) {
			w.simulateHost().memory.Store(9 << 20)
			w.useUpBudget()
			w.form(0)
		},
		says:   []string{"the system ends a process"},
		remedy: func(w *world) { w.host.memory.Store(16 << 20) },
	},
	{
		name: "the process has no descriptors left",
		cause: func(w *world) {
			if vfs.MaxFiles() == 0 {
				w.T.Skip("this system has no limit")
			}
			w.simulateHost().outOfFiles.Store(true)
			w.form(0)
		},
		says:   []string{"no connection or file can be opened"},
		remedy: func(w *world) { w.host.outOfFiles.Store(false) },
	},
	{
		name: "watches near their memory",
		cause: func(w *world) {
			w.settings[0].WatchBytes = 100 << 10
			w.form(0)
			_, err := w.db().Put(w.ctx, "large", make([]byte, 90<<10))
			w.NoError(err)
			w.watch("large")
		},
		says: []string{"watches end when they need more"},
		remedy: func(w *world) {
			w.settings[0].WatchBytes *= 2
			w.restart(0)
			ended := w.watch("large")
			time.Sleep(limitsLook)
			w.Empty(ended)
		},
	},
	{
		name: "the indexes do not fit",
		cause: func(w *world) {
			w.settings[0].MemoryBytes = 64 << 20 // That saves the compactions of many small tables.
			w.form(0)
			w.NoError(probe.FillEngine(w.db(), time.Now(), 245_000, 0, func(_ int, stamp uint64) uint64 { return stamp }))
			w.NoError(probe.Flush(w.db()))
			w.restartWithMemory(1 << 20)
		},
		says: []string{"when indexes and filters do not fit"},
		remedy: func(w *world) {
			factor := map[string]int64{"three": 3, "four": 4}[w.wordBefore("times what they need")]
			w.restartWithMemory(factor * w.status(w.Node(0)).Limits[0].Used)
		},
	},
}
