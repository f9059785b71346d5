//go:build system || invariants

package power

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	// patience is how long the test waits for anything before it fails.
	patience = 3 * time.Minute
	// storyLines is how many of its last notes a failed test shows.
	storyLines = 40
)

// A fileSystem is one that the store is tested on.
type fileSystem struct {
	name  string
	flags []string // for its mkfs
}

func (f fileSystem) mkfs() string { return "mkfs." + f.name }

// A setup holds the parameters of a test's world.
type setup struct {
	fileSystem fileSystem
	nodes      int
	syncNever  bool // Lost writes are then counted, and do not fail the test.
	fillVolume bool // see deleteOnFullVolume
}

// A world holds the machines of one test. The test's goroutine owns it, and handles the nodes' reports whenever it
// waits.
type world struct {
	setup
	*namespaces
	t        *testing.T
	seed     uint64
	random   *rand.Rand
	machines []*machine

	heard     chan hearing  // unbuffered, never closed
	changed   chan struct{} // see disk.changed
	listeners sync.WaitGroup

	lives  uint64 // processes so far
	stores int    // directories that each machine has had
	lost   int    // reads that have missed a write, with syncNever
	counts map[string]int
	story  []string
}

// A hearing is a report of a machine's node, or the end of its output.
type hearing struct {
	from   *machine
	report report
	ended  bool
}

// newWorld returns machines with empty file systems and no processes, or skips the test.
func newWorld(t *testing.T, s setup) *world {
	requireMachine(t, s.fileSystem.mkfs())
	w := &world{setup: s, t: t, seed: *seed, heard: make(chan hearing), changed: make(chan struct{}, 1), counts: map[string]int{}}
	w.random = rand.New(rand.NewPCG(w.seed, 0))
	t.Cleanup(w.listeners.Wait)
	var disks []*disk
	for i := range s.nodes {
		d, err := newDisk(w.random.Uint64(), w.changed)
		if err != nil {
			t.Skipf("not run: there is no memory for a disk: %v", err)
		}
		t.Cleanup(func() { require.NoError(t, d.free()) })
		disks = append(disks, d)
		w.machines = append(w.machines, &machine{w: w, index: i, disk: d})
	}
	t.Cleanup(w.explain)
	w.namespaces = newNamespaces(t, disks)
	for _, m := range w.machines {
		m.format()
	}
	return w
}

// shutDown ends a test that has passed, and logs its figures.
func (w *world) shutDown() {
	for _, m := range w.machines {
		m.kill()
		m.unmount()
	}
	var figures []string
	for _, what := range slices.Sorted(maps.Keys(w.counts)) {
		figures = append(figures, fmt.Sprint(w.counts[what], " ", what))
	}
	w.t.Logf("seed %d: %s", w.seed, strings.Join(figures, ", "))
}

// explain logs the events that led to a failure, and saves the disk images if requested.
func (w *world) explain() {
	if !w.t.Failed() {
		return
	}
	w.t.Logf("-seed %d repeats the choices, but not the kernel's timing. The last events were:\n%s", w.seed, strings.Join(w.story, "\n"))
	if *keep == "" {
		return
	}
	for _, m := range w.machines {
		name := fmt.Sprintf("%s-%d.img", strings.ReplaceAll(w.t.Name(), "/", "-"), m.index)
		require.NoError(w.t, os.WriteFile(filepath.Join(*keep, name), m.disk.image, 0o600))
	}
}

// note appends a line to the event log, unless it repeats the previous line.
func (w *world) note(format string, args ...any) {
	w.story = slices.Compact(append(w.story, fmt.Sprintf("%.400s", fmt.Sprintf(format, args...))))
	w.story = w.story[max(len(w.story)-storyLines, 0):]
}

// listen forwards a process's reports to the test's goroutine. It drops a report that a kill truncated.
func (w *world) listen(m *machine, reports *json.Decoder) {
	for ended := false; !ended; {
		var r report
		ended = reports.Decode(&r) != nil
		select {
		case w.heard <- hearing{from: m, report: r, ended: ended}:
		case <-w.t.Context().Done():
			return
		}
	}
}

// hearUntil handles the nodes' reports until done returns true or the timeout expires.
func (w *world) hearUntil(done func() bool, within time.Duration) {
	timeout := time.After(within)
	for !done() {
		select {
		case h := <-w.heard:
			if h.ended {
				h.from.ended()
			} else {
				h.from.hear(h.report)
			}
		case <-w.changed:
		case <-timeout:
			return
		}
	}
}

// await handles the nodes' reports until done returns true. The test fails on a timeout.
func (w *world) await(what string, done func() bool) {
	w.hearUntil(done, patience)
	if done() {
		return
	}
	for _, m := range w.machines {
		w.note("node %d is in the phase %q", m.index, m.phase)
	}
	w.t.Fatalf("waited %v in vain until %s", patience, what)
}

// runUntil is like await, but keeps all nodes running. If a node exits because its disk failed, its machine is
// rebooted.
func (w *world) runUntil(what string, done func() bool) {
	isDown := func(m *machine) bool { return m.process == nil }
	for !done() {
		for _, m := range w.machines {
			if isDown(m) {
				m.start()
			}
		}
		w.await(what, func() bool { return done() || slices.ContainsFunc(w.machines, isDown) })
		for _, m := range w.machines {
			if isDown(m) && !done() {
				w.reboot(m)
			}
		}
	}
}

// cutPower cuts the power of some machines at once, and boots them. It does not start their nodes.
func (w *world) cutPower(victims ...*machine) {
	for _, m := range victims {
		m.disk.stop()
	}
	// Nothing can be synced any more, so whatever the nodes have acknowledged is from before the cut.
	for _, m := range victims {
		m.signalKill()
	}
	for _, m := range victims {
		m.disk.cut()
	}
	for _, m := range victims {
		m.kill()
		m.unmount()
		m.disk.boot()
		require.NoError(w.t, m.mount())
		m.unchecked = true
		if m.trap != nil {
			m.trap.armed = false // The cut has disarmed the disk.
		}
	}
}

// reboot cuts the power of a machine whose file system has given up after a failure of its disk.
func (w *world) reboot(m *machine) {
	w.note("machine %d needs a reboot", m.index)
	w.counts["reboots after failures"]++
	w.cutPower(m)
}

// killed reports whether a process has ended by SIGKILL.
func killed(err error) bool {
	exit, ok := errors.AsType[*exec.ExitError](err)
	return ok && exit.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL
}
