//go:build system || invariants

package power

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

// damage matches the log messages of a node that finds corrupt, lost or stale files.
var damage = regexp.MustCompile(`is damaged|is lost|older copy|segment of the log is empty`)

// A machine has a disk, a mount and a node. The test's goroutine owns it.
type machine struct {
	w     *world
	index int
	disk  *disk

	process *launch.Process // nil while there is none
	phase   phase
	hasRead bool // this process has read all of its keys

	keys      [keys]history
	backup    *backup // the last acknowledged backup
	unchecked bool    // the power was cut since a backup was last restored
	trap      *trap   // nil if no fault is due
}

// A trap is a fault that waits for a phase of the node, and then for some requests to its disk.
type trap struct {
	fault fault
	phase phase
	after int
	armed bool
}

func (m *machine) image() string { return imagePath(m.w.dir, m.index) }
func (m *machine) root() string  { return filepath.Join(m.w.dir, fmt.Sprint("mount", m.index)) }
func (m *machine) dir() string   { return filepath.Join(m.root(), fmt.Sprint("store", m.w.stores)) }

// format makes the file system and mounts it. It skips the test if the kernel cannot do that.
func (m *machine) format() {
	fs := m.w.fileSystem
	err := m.w.run(fs.mkfs(), append(fs.flags, m.image())...)
	if err == nil {
		err = m.mount()
	}
	if err != nil {
		m.w.t.Skipf("not run: %v", err)
	}
}

func (m *machine) mount() error {
	return m.w.run("mount", "--no-mtab", "--types", m.w.fileSystem.name, "--options", "loop,noatime,X-mount.mkdir", m.image(), m.root())
}

// unmount unmounts the file system and waits for the loop device to close, which drops the kernel's caches.
func (m *machine) unmount() {
	require.NoError(m.w.t, m.w.run("umount", "--no-mtab", m.root()))
	m.w.await("the loop device goes", func() bool { return !m.disk.inUse() })
}

// writable reports whether the file system still takes changes.
func (m *machine) writable() bool {
	probe := filepath.Join(m.root(), "probe")
	return m.w.run("touch", probe) == nil && m.w.run("rm", probe) == nil
}

// start starts a process. Its reports go to the world's loop.
func (m *machine) start() {
	w := m.w
	w.lives++
	p := plan{
		Dir: m.dir(), Scratch: filepath.Join(w.dir, fmt.Sprint("scratch", m.index)),
		Index: m.index, Nodes: w.nodes, Seed: w.seed, Life: w.lives, SyncNever: w.syncNever, FillVolume: w.fillVolume,
	}
	if !w.fillVolume {
		// The small WAL of a low memory budget could not hold the deletes of the full-volume test.
		p.MemoryBytes = pick[int64](w.random, 0, 0, 2<<20, 4<<20, 16<<20)
	}
	if m.unchecked {
		p.Restore = m.backup
	}
	settings, err := json.Marshal(p)
	require.NoError(w.t, err)
	m.process = launch.Start(w.t, fmt.Sprint("node ", m.index), w.enter(self(w.t, nodeVariable+"="+string(settings))))
	m.hasRead = false
	reports := json.NewDecoder(m.process.Out)
	w.listeners.Go(func() { w.listen(m, reports) })
}

// signalKill kills the process, if there is one. It may not end before its disk answers.
func (m *machine) signalKill() {
	if m.process != nil {
		_ = m.process.Process.Kill()
	}
}

// kill kills the process, and waits until it has exited and all its reports have been handled.
func (m *machine) kill() {
	m.signalKill()
	m.w.await("a killed node ends", func() bool { return m.process == nil })
}

// ended reaps the process after its last report. The test fails if the process crashed.
func (m *machine) ended() {
	err := m.process.Wait()
	m.process, m.hasRead = nil, false
	if err != nil && !killed(err) {
		m.w.t.Fatalf("node %d has crashed: %v", m.index, err)
	}
}

// hear handles a report from the node.
func (m *machine) hear(r report) {
	w, alone := m.w, m.w.nodes == 1
	for k, v := range r.Trying {
		m.keys[k].try(v)
	}
	for k, v := range r.Refused {
		m.keys[k].forget(v)
	}
	for k, v := range r.Acked {
		m.keys[k].acknowledge(v, alone)
		w.counts["acknowledged writes"]++
	}
	switch {
	case r.Phase != "":
		m.begin(r.Phase)
	case r.Read != nil:
		m.judge(r.Read)
	case r.BackedUp != nil:
		m.backup = r.BackedUp
	case r.Restored:
		m.unchecked = false
		w.counts["restored backups"]++
	case damage.MatchString(r.Logged):
		w.t.Fatalf("node %d finds damage: %s", m.index, r.Logged)
	case r.Logged != "":
		w.note("node %d: %s", m.index, r.Logged)
	case r.Failed != "" && m.disk.hasFailed():
		w.note("node %d: %s", m.index, r.Failed)
	case r.Failed != "":
		w.t.Fatalf("node %d fails on a sound disk: %s", m.index, r.Failed)
	case r.Wrong != "":
		w.t.Fatalf("node %d: %s", m.index, r.Wrong)
	}
}

// begin lets the node begin a phase, and arms the trap that waits for that.
func (m *machine) begin(p phase) {
	m.phase = p
	if m.trap != nil && m.trap.phase == p && !m.trap.armed {
		m.trap.armed = true
		m.disk.arm(m.trap.fault, m.trap.after)
	}
	_, _ = fmt.Fprintln(m.process.In) // The process may have been killed.
}

// judge checks the versions that the node read against the histories of its keys.
func (m *machine) judge(seen []version) {
	for k, v := range seen {
		err := m.keys[k].read(v, m.w.nodes == 1)
		if err != nil && !m.w.syncNever {
			m.w.t.Fatalf("key %d of node %d: %v", k, m.index, err)
		}
		if err != nil {
			m.w.lost++
		}
	}
	m.hasRead = true
	m.w.counts["reads of all keys"]++
}
