//go:build system || invariants

package advicetest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

const machines = 7

// A world holds simulated machines, their settings and a bucket. It runs in virtual time.
type world struct {
	*operator
	*require.Assertions
	ctx    context.Context
	bucket *kvtest.Bucket
	host   *host // nil unless the row simulates one

	settings       [machines]kvstore.Options // for the next start
	readsVariables bool
	rewire         [machines]func(*kvstore.Options) // changes what a machine plugs in, such as its transport; may be nil
	diskFaults     [machines]atomic.Pointer[vfs.Hook]
	networks       [machines]transport.Transport // each machine's transport at its latest start

	ledger      ledger
	stopWriting func()

	started   map[int]bool // the machines that have run
	heard     []message
	tookNames bool // the test took a machine's name from a message

	// A test case's cause function sets these fields for its remedy function.
	kept   map[int]*vfs.Mem  // disks, by machine
	moved  map[string][]byte // objects, by name
	moment time.Time
}

func inWorld(t *testing.T, play func(*world)) {
	w := &world{bucket: new(kvtest.Bucket), started: map[int]bool{}, kept: map[int]*vfs.Mem{}, ledger: ledger{entries: map[string]entry{}}}
	for i := range w.settings {
		w.settings[i] = kvstore.Options{NodeID: fmt.Sprint("n", i), Listen: addresses(i)[0], MemoryBytes: 8 << 20, Partitions: 8}
	}
	kvtest.Run(t, 1, &kvtest.Options{Nodes: machines, Stopped: true, Configure: w.configure}, func(c *kvtest.Cluster) {
		w.operator, w.Assertions, w.ctx = &operator{Cluster: c}, require.New(c.T), c.T.Context()
		var writer sync.WaitGroup
		writing, cancel := context.WithCancel(w.ctx)
		w.stopWriting = func() {
			cancel()
			writer.Wait()
		}
		defer w.stopWriting()
		writer.Go(func() { w.keepWriting(writing) })
		play(w)
	})
}

func (w *world) configure(i int, o *kvstore.Options) {
	w.started[i], w.networks[i] = true, o.Transport
	w.NoError(w.applySettings(i, o))
}

// applySettings overwrites o with machine i's settings, but keeps the disk, network, clock and seed.
func (w *world) applySettings(i int, o *kvstore.Options) (err error) {
	machine := *o
	*o = w.settings[i]
	o.Transport, o.Clock, o.Seed = machine.Transport, machine.Clock, machine.Seed
	o.FS = vfs.Faulty(machine.FS, func(op vfs.Op) error {
		if fault := w.diskFaults[i].Load(); fault != nil {
			return (*fault)(op)
		}
		return nil
	})
	if w.rewire[i] != nil {
		w.rewire[i](o)
	}
	if w.readsVariables {
		_, err = o.FromEnv()
	}
	return err
}

// refuse makes machine i's disk fail one kind of operation on file names that contain the substring.
func (w *world) refuse(i int, kind vfs.Kind, part string, err error) {
	w.diskFaults[i].Store(new(func(op vfs.Op) error {
		if op.Kind == kind && strings.Contains(op.Name, part) {
			return err
		}
		return nil
	}))
}

func addresses(nodes ...int) (all []string) {
	for _, i := range nodes {
		all = append(all, fmt.Sprintf("n%d:1", i))
	}
	return all
}

// setAll changes the settings of all machines.
func (w *world) setAll(change func(*kvstore.Options)) {
	for i := range w.settings {
		change(&w.settings[i])
	}
}

// seeds makes the given machines the seeds of every node, and directs writes to them.
func (w *world) seeds(nodes ...int) {
	w.setAll(func(o *kvstore.Options) { o.Seeds = addresses(nodes...) })
	w.writeThrough(nodes...)
}

func (w *world) expect(n int) { w.setAll(func(o *kvstore.Options) { o.Expect = n }) }

// begin starts nodes that are to form a cluster.
func (w *world) begin(nodes ...int) {
	w.seeds(nodes...)
	w.expect(len(nodes))
	w.start(nodes...)
}

// form is like begin, but waits until the cluster has accepted some writes. It then clears Expect, as the manual
// advises.
func (w *world) form(nodes ...int) {
	w.begin(nodes...)
	w.Settle()
	w.expect(0)
	for range 20 {
		w.write()
	}
	w.NotEmpty(w.ledger.entries)
}

// alone starts node i without seeds, so that it forms its own cluster, and writes one key to it.
func (w *world) alone(i int) {
	seeds := w.settings[i].Seeds
	w.settings[i].Seeds = nil
	w.start(i)
	w.settings[i].Seeds = seeds
	_, err := w.Node(i).DB().Put(w.ctx, "elsewhere", nil)
	w.NoError(err)
}

func (w *world) start(nodes ...int) {
	for _, i := range nodes {
		w.Restart(i)
		w.True(w.Node(i).Runs())
	}
}

// join starts nodes, and waits until all is well.
func (w *world) join(nodes ...int) {
	w.start(nodes...)
	w.await("the join", w.serves)
}

func (w *world) stop(nodes ...int) {
	for _, i := range nodes {
		if w.Node(i).Runs() {
			w.Stop(i)
		}
	}
}

// restart stops the nodes together, and starts them with their present settings.
func (w *world) restart(nodes ...int) {
	w.stop(nodes...)
	w.start(nodes...)
}

// roll restarts the nodes one at a time.
func (w *world) roll(nodes ...int) {
	for _, i := range nodes {
		w.restart(i)
		w.Ready()
	}
}

// lose cuts the power of machines, and gives them empty disks. The old ones are kept.
func (w *world) lose(nodes ...int) {
	for _, i := range nodes {
		w.spare(i)
		if w.Node(i).Runs() {
			w.Crash(i)
		}
		w.kept[i] = w.Node(i).Disk()
		w.LoseDisk(i)
	}
}

// startEmpty starts nodes again with empty directories.
func (w *world) startEmpty(nodes ...int) {
	w.lose(nodes...)
	w.start(nodes...)
}

// putBack stops the machines and gives them the disks saved in w.kept.
func (w *world) putBack(nodes ...int) {
	w.stop(nodes...)
	for _, i := range nodes {
		w.PutDisk(i, w.kept[i])
	}
}

// doesNotOpen requires that machine i fails to open, and records the error.
func (w *world) doesNotOpen(i int) {
	o := kvstore.Options{FS: w.Node(i).Disk(), Transport: cmp.Or(w.networks[i], transport.NewNetwork(nil).Transport(w.Node(i).ID()))}
	if err := w.applySettings(i, &o); err != nil {
		w.fails(err)
		return
	}
	db, err := kvstore.Open("/node", &o)
	if err == nil {
		w.NoError(db.Close())
	}
	w.fails(err)
}

// briefly runs call with a five-second timeout.
func (w *world) briefly(call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
	defer cancel()
	return call(ctx)
}

// db returns the first running node.
func (w *world) db() *kvstore.DB { return w.Running()[0].DB() }

// awaitArchive waits until the archive can restore the current time.
func (w *world) awaitArchive() {
	now := time.Now()
	w.await("the archive", func() bool {
		return slices.ContainsFunc(w.Running(), func(n *kvtest.Node) bool { return w.status(n).Archive.RestorableUntil.After(now) })
	})
}
