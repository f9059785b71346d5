//go:build system || invariants

package power

import (
	"flag"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

var (
	seed = flag.Uint64("seed", effort.ChooseByLevel(1, 1, rand.Uint64N(1e6)), "of the faults and the calls")
	cuts = flag.Int("cuts", effort.ChooseByLevel(6, 6, 100), "power cuts on each file system; a cluster gets a quarter")
	keep = flag.String("keep", "", "a directory for the images of the disks of a failed test")
)

var (
	ext4  = fileSystem{"ext4", []string{"-q", "-E", "nodiscard"}}
	xfs   = fileSystem{"xfs", []string{"-q", "-K"}}
	btrfs = fileSystem{"btrfs", []string{"-q", "-K"}}

	fileSystems = []fileSystem{ext4, xfs, btrfs}
)

// requests is about how many writes and flushes a disk gets in each phase.
var requests = map[phase]int{opening: 90, writing: 800, backingUp: 200, closing: 120, closed: 0}

const (
	// faultsPerStore is after how many faults the nodes get new directories, so that the first Open
	// and the forming of a cluster are struck too.
	faultsPerStore = 25
	// shortRun is when a test begins no further fault, unless it is torture or -cuts is given.
	shortRun = 4 * time.Second
)

func TestMain(m *testing.M) {
	switch {
	case os.Getenv(holderVariable) != "":
		hold(os.Args[1], os.Args[2])
	case os.Getenv(nodeVariable) != "":
		runNode(os.Getenv(nodeVariable))
	default:
		m.Run()
	}
}

// TestLoneNode cuts the power under one node, and kills it. Torture also lets its disk fail. What a
// file system does then differs much between kernels, which CI should not depend on.
func TestLoneNode(t *testing.T) {
	faults := []fault{powerCut, powerCut, powerCut, kill}
	if effort.IsTortureRun() {
		faults = append(faults, ioError, thinFull)
	}
	for _, fs := range fileSystems {
		t.Run(fs.name, func(t *testing.T) {
			newWorld(t, setup{fileSystem: fs, nodes: 1}).torment(*cuts, faults)
		})
	}
}

// TestThreeNodes cuts the power under one, two or all members of a cluster at once.
func TestThreeNodes(t *testing.T) {
	requireTorture(t)
	for _, fs := range fileSystems {
		t.Run(fs.name, func(t *testing.T) {
			newWorld(t, setup{fileSystem: fs, nodes: 3}).torment((*cuts+3)/4, []fault{powerCut, powerCut, powerCut, kill})
		})
	}
}

// TestLossIsNoticed shows that the other tests can fail: a cut must take writes that were not synced.
// One cut may take none, if the kernel or a flush has just written them.
func TestLossIsNoticed(t *testing.T) {
	w := newWorld(t, setup{fileSystem: ext4, nodes: 1, syncNever: true})
	for try := 0; try < 30 && w.lost == 0; try++ {
		w.strike(trap{fault: powerCut, phase: closing}, w.machines)
		w.readAll()
	}
	require.NotZero(t, w.lost, "no write was missed after power cuts with SyncNever")
	w.counts["lost writes"] = w.lost
	w.shutDown()
}

func requireTorture(t *testing.T) {
	if !effort.IsTortureRun() {
		t.Skip("a long test; runs with KVSTORE_POWER=1 and KVTEST_SIZE=torture")
	}
}

// torment causes faults until the power was cut so often.
func (w *world) torment(cuts int, faults []fault) {
	began := time.Now()
	hurried := !effort.IsTortureRun() && !effort.IsAnyFlagSet("cuts")
	var last fault
	for n := 0; w.counts[string(powerCut)] < cuts; n++ {
		next := w.drawTrap(faults)
		if last.failsRequests() {
			next.fault = powerCut // What only the page cache has kept must not have passed for written.
		}
		if n%faultsPerStore == 0 {
			next.phase, next.after = opening, w.random.IntN(requests[opening])
		}
		w.strike(next, w.drawVictims())
		last = next.fault
		if hurried && time.Since(began) > shortRun && w.counts["acknowledged writes"] > 0 {
			break
		}
		if (n+1)%faultsPerStore == 0 {
			w.checkAll()
			w.beginAnew()
		}
	}
	w.checkAll()
	w.shutDown()
}

// drawTrap draws a fault and its moment. Early ones in a phase are more likely, since some phases are short.
func (w *world) drawTrap(faults []fault) trap {
	p := pick(w.random, opening, opening, writing, writing, writing, writing, backingUp, closing, closing, closed)
	return trap{fault: pick(w.random, faults...), phase: p, after: w.random.IntN(1+requests[p]) >> w.random.IntN(3)}
}

// drawVictims draws some of the machines, and mostly all.
func (w *world) drawVictims() []*machine {
	all := slices.Clone(w.machines)
	w.random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:min(1+w.random.IntN(2*len(all)), len(all))]
}

// strike lets the nodes run until the first victim is in the trap. Only a power cut takes the others too.
func (w *world) strike(t trap, victims []*machine) {
	first := victims[0]
	if t.phase == opening {
		first.kill() // An Open after a crash has more to do than one after Close.
	}
	first.trap = &t
	w.runUntil("the fault strikes", func() bool { return t.armed && first.disk.hasStruck() })
	first.trap = nil
	w.counts[string(t.fault)]++
	w.note("%s: machine %d, the first of %d, in the phase %q, %d requests after %q began", t.fault, first.index, len(victims), first.phase, t.after, t.phase)
	switch t.fault {
	case powerCut:
		w.cutPower(victims...)
	case kill:
		first.signalKill()
		first.disk.mend()
		first.kill()
	default:
		w.restartAfterFailure(first)
	}
}

// restartAfterFailure does as the manual advises: it restarts the process, and not the machine, unless
// the file system has given up.
func (w *world) restartAfterFailure(m *machine) {
	livesOn := time.Duration(w.random.IntN(400)) * time.Millisecond
	w.hearUntil(func() bool { return m.process == nil }, livesOn)
	m.kill()
	m.disk.mend()
	// The kernel may tell a new process of the old failure, once for each file.
	for try := 0; try < 3 && m.writable(); try++ {
		m.start()
		w.await("the node restarts or gives up", func() bool { return m.hasRead || m.process == nil })
		if m.hasRead {
			w.counts["restarts after failures"]++
			return
		}
	}
	w.reboot(m)
}

// checkAll cuts the power of all machines, and has their keys read.
func (w *world) checkAll() {
	w.cutPower(w.machines...)
	w.readAll()
}

// readAll waits until each node has read its keys and checked its backup.
func (w *world) readAll() {
	for _, m := range w.machines {
		w.runUntil("the nodes have read their keys", func() bool { return m.hasRead && m.phase != opening })
	}
}

// beginAnew gives the nodes new directories.
func (w *world) beginAnew() {
	for _, m := range w.machines {
		m.kill()
	}
	for _, m := range w.machines {
		require.NoError(w.t, w.run("rm", "-r", m.dir()))
		m.keys, m.backup = [keys]history{}, nil
	}
	w.stores++
}
