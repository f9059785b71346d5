//go:build system || invariants

package advicetest

import (
	"fmt"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

// change runs a membership change through the first running node.
func (w *world) change(c kvstore.Change) (err error) {
	for _, err = range w.db().Change(w.ctx, c) {
	}
	return err
}

// newNodes returns nodes named n3, n4 and so on. If centres is set, each group of three gets its own data centre.
func newNodes(count int, centres bool) (all []ring.Node) {
	for i := range count {
		n := ring.Node{ID: fmt.Sprint("n", 3+i), Weight: 1}
		if centres {
			n.DataCenter = fmt.Sprint("centre", i/3)
		}
		all = append(all, n)
	}
	return all
}

// add starts a change that adds the nodes, and starts the nodes once the change is waiting for them.
func (w *world) add(nodes []ring.Node) {
	added := make(chan error, 1)
	go func() { added <- w.change(kvstore.Change{Add: nodes}) }()
	w.hear("n3 has not asked to join yet")
	for i, n := range nodes {
		w.settings[3+i].DataCenter = n.DataCenter
		w.start(3 + i)
	}
	w.NoError(<-added)
}

// loseDataDuringRemoval erases keys on machine 2 while the stopped machine 3 is slowly being removed.
func loseDataDuringRemoval(w *world) {
	w.setAll(func(o *kvstore.Options) { o.MoveBytesPerSecond = 60 })
	w.form(0, 1, 2, 3)
	w.moment = time.Now()
	w.stop(3)
	go w.db().Remove(w.ctx, "n3")
	w.await("the removal", func() bool { return w.status(w.Node(0)).Change != nil })
	for k := range 20 {
		w.NoError(probe.EraseKeyAndMarkLost(w.Node(2).DB(), fmt.Sprint("key", k)))
	}
}

// failReceiver makes the disk of machine 3 fail while it slowly receives data of machine 4, which is being removed.
func failReceiver(w *world, leaverIsLost bool) {
	w.setAll(func(o *kvstore.Options) { o.MoveBytesPerSecond = 60 })
	w.form(0, 1, 2, 3, 4)
	w.pauseWriting()
	if leaverIsLost {
		w.lose(4)
	}
	go w.db().Remove(w.ctx, "n4")
	w.await("the move", func() bool {
		change := w.status(w.Node(0)).Change
		return change != nil && change.Total > 0
	})
	w.FailDisk(3, kvtest.DiskReadOnly)
	w.hear("its disk fails; if that lasts")
}

var changeRows = []row{
	{
		name:  "the disk of a receiver stays broken",
		cause: func(w *world) { failReceiver(w, false) },
		says:  []string{"its disk fails; if that lasts"},
		remedy: func(w *world) {
			receiver := w.culprit("%s cannot take data: its disk fails")
			w.NoError(w.db().Remove(w.ctx, fmt.Sprint("n", receiver)))
			w.Crash(receiver)
			w.stop(4)
		},
	},
	{
		name: "the disk of a receiver stays broken, and the cluster needs its data",
		cause: func(w *world) {
			failReceiver(w, true)
			w.fails(w.db().Remove(w.ctx, "n3"))
		},
		says: []string{"so it cannot hand its data over"},
		remedy: func(w *world) {
			receiver := w.culprit("the disk of %s fails")
			w.FailDisk(receiver, kvtest.DiskHealthy)
			w.Crash(receiver)
			w.start(receiver)
		},
	},
	{
		name: "two of three owners crash while a proxy leaves",
		cause: func(w *world) {
			w.settings[3].Proxy = true
			w.form(0, 1, 2, 3)
			members := probe.Cluster(w.db())
			before := members.View().Number
			go w.Node(3).DB().Leave(w.ctx)
			for members.View().Number == before {
				time.Sleep(100 * time.Microsecond)
			}
			w.Crash(1)
			w.Crash(2)
		},
		says: []string{"too few of the members that stay answer"},
		remedy: func(w *world) {
			w.start(1, 2)
			w.await("the end of the change", func() bool { return w.status(w.Node(0)).Change == nil })
			w.stop(3)
		},
		forAll: true,
	},
	{
		name: "all members with data are gone, and a proxy is left",
		cause: func(w *world) {
			w.settings[3].Proxy = true
			w.form(0, 1, 2, 3)
			w.pauseWriting()
			for i := range 3 {
				w.NoError(w.Node(i).DB().Backup(w.ctx, "/backup"))
				w.copyDir(w.Node(i).Disk(), "/backup", w.Node(5).Disk(), fmt.Sprint("/n", i))
			}
			w.lose(0, 1, 2)
			w.hear("cannot do without n0, n1, n2", "restore from backups")
			w.NotContains(w.said("cannot do without"), "kvctl recover", "that command is refused")
			_, err := w.db().ForceRecoverWithDataLoss(w.ctx, "n0", "n1", "n2")
			w.fails(err)
		},
		says: []string{"no member that can hold data would be left"},
		remedy: func(w *world) {
			var sources []string
			for _, i := range w.named("cannot do without %s:") {
				sources = append(sources, fmt.Sprint("/n", i))
			}
			w.stop(3)
			w.NoError(w.restoreCopies(kvstore.RestoreOptions{}, sources...))
			w.settings[5].Seeds = nil
			w.start(5)
		},
	},
	{
		name: "all owners are gone, and a standby and the archive are left",
		cause: func(w *world) {
			w.archiveTo(w.bucket)
			formWithOwners(w)
			w.join(3)
			w.pauseWriting()
			w.awaitArchive()
			w.lose(0, 1, 2)
			w.hear("cannot do without n0, n1, n2")
			w.NotContains(w.said("cannot do without"), "kvctl recover", "that command is refused")
		},
		says: []string{"stop all members and restore the archive"},
		remedy: func(w *world) {
			w.lose(3)
			w.restoreLatest(true, 4, 5, 6)
		},
		forAll: true,
	},
	{
		name:  "an owner loses data that only a removed member has, and that is started",
		cause: loseDataDuringRemoval,
		says:  []string{"start each that is down with its own directory"},
		remedy: func(w *world) {
			w.start(w.named("cannot do without %s: check")...)
			w.await("the end of the removal", func() bool { return w.status(w.Node(0)).Change == nil })
			w.stop(3)
		},
	},
	{
		name: "an owner loses data that only a removed member has, and another one crashes",
		cause: func(w *world) {
			loseDataDuringRemoval(w)
			w.Crash(1)
		},
		says: []string{"stop what is left of them and name them"},
		remedy: func(w *world) {
			w.mayLose(time.Time{}, w.moment)
			w.start(1)
			w.Ready()
			_, err := w.db().ForceRecoverWithDataLoss(w.ctx, "n3")
			w.NoError(err)
		},
	},
	{
		name: "two changes wait for too many nodes",
		cause: func(w *world) {
			w.form(0, 1, 2)
			go w.change(kvstore.Change{Add: newNodes(1025, false)[2:]})
			w.hear("has not asked to join yet")
			w.fails(w.change(kvstore.Change{Add: newNodes(2, false)}))
		},
		says: []string{"add fewer at a time"},
		remedy: func(w *world) {
			w.NoError(w.db().AbortChange(w.ctx))
			w.add(newNodes(2, false))
		},
	},
	{
		name: "a change gives a partition too many owners",
		cause: func(w *world) {
			w.setAll(func(o *kvstore.Options) { o.DataCenter = "west" })
			w.form(0, 1, 2)
			w.fails(w.change(kvstore.Change{Add: newNodes(63, true), Remove: []string{"n0", "n1", "n2"}}))
		},
		says:   []string{"change fewer members at a time"},
		remedy: func(w *world) { w.add(newNodes(3, true)) },
	},
}
