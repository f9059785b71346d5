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

// A setup says what world a test wants.
type setup struct {
	fileSystem fileSystem
	nodes      int
	syncNever  bool // Lost writes are then counted, and do not fail the test.
	fillVolume bool // see deleteOnFullVolume
}

// A world is the machines of one test. The test's goroutine owns it, and hears the nodes whenever it waits.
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

// explain tells what has led to a failure, and saves the disks if that was asked for.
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

// note adds a line to the story, unless it repeats the last.
func (w *world) note(format string, args ...any) {
	w.story = slices.Compact(append(w.story, fmt.Sprintf("%.400s", fmt.Sprintf(format, args...))))
	w.story = w.story[max(len(w.story)-storyLines, 0):]
}

// listen hands the reports of a process to the test's goroutine. One that a kill has cut short is dropped.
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

// hearUntil hears the nodes until a condition holds or the time is over.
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

// await hears the nodes until a condition holds. The test fails if that takes too long.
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

// runUntil is await with all nodes running. A node that gives up for a failed disk has its machine rebooted.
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
