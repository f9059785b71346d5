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

// A world is simulated machines, their settings and a bucket. Its pauses are in virtual time.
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
	networks       [machines]transport.Transport // of the latest starts

	ledger      ledger
	stopWriting func()

	started   map[int]bool // the machines that have run
	heard     []message
	tookNames bool // from a message

	// A cause leaves these for its remedy.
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

// applySettings gives options the settings of a machine. They keep their disk, network, clock and seed.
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

// refuse has the disk of a machine refuse its node one kind of operation, on the names that have a part.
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

// seeds makes some machines the seeds of all, and those that get writes.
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

// form is begin, and waits until the cluster has taken some writes. Expect is then removed, as the manual advises.
func (w *world) form(nodes ...int) {
	w.begin(nodes...)
	w.Settle()
	w.expect(0)
	for range 20 {
		w.write()
	}
	w.NotEmpty(w.ledger.entries)
}

// alone starts a node without seeds, and has it take a write as a cluster of its own.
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

// putBack gives machines the disks that were kept.
func (w *world) putBack(nodes ...int) {
	w.stop(nodes...)
	for _, i := range nodes {
		w.PutDisk(i, w.kept[i])
	}
}

// doesNotOpen notes why the settings or the directory of a machine are refused.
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

// briefly gives a call some seconds.
func (w *world) briefly(call func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(w.ctx, 5*time.Second)
	defer cancel()
	return call(ctx)
}

// db is the first node that runs.
func (w *world) db() *kvstore.DB { return w.Running()[0].DB() }

// awaitArchive waits until the present can be restored.
func (w *world) awaitArchive() {
	now := time.Now()
	w.await("the archive", func() bool {
		return slices.ContainsFunc(w.Running(), func(n *kvtest.Node) bool { return w.status(n).Archive.RestorableUntil.After(now) })
	})
}
