//go:build system || invariants

package advicetest

import (
	"strings"
	"syscall"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

var diskRows = []row{
	{
		name: "tables cannot be read",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.failTableReads(2)
		},
		says:   []string{"is mounted and sound", "A table cannot be read"},
		remedy: func(w *world) { w.mendDisk(w.speaker("is mounted and sound")) },
	},
	{
		name: "a table stays unreadable",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.failTableReads(2)
		},
		says:   []string{"add .damaged to the name of"},
		remedy: (*world).setTableAside,
	},
	{
		name: "a table stays unreadable while a lost disk is rebuilt",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.lose(2)
			time.Sleep(time.Minute)
			w.failTableReads(1)
			w.start(2)
			time.Sleep(10 * time.Minute)
		},
		says:   []string{"add .damaged to the name of"},
		remedy: (*world).setTableAside,
	},
	{
		name: "a table stays unreadable while a dead member is replaced",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.lose(2)
			time.Sleep(time.Minute)
			w.failTableReads(1)
			go w.change(kvstore.Change{Add: newNodes(1, false), Remove: []string{"n2"}})
			time.Sleep(time.Second)
			w.start(3)
			time.Sleep(10 * time.Minute)
		},
		says: []string{"add .damaged to the name of"},
		remedy: func(w *world) {
			w.setTableAside()
			// Node 0 has every write, so the recovery loses none.
			w.hear("--accept-data-loss")
			w.obey("--accept-data-loss")
		},
	},
	{
		name: "a bad sector in the log keeps a member from opening",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.Crash(1)
			w.refuse(1, vfs.OpRead, ".log", syscall.EIO)
			w.doesNotOpen(1)
		},
		says: []string{"treat it as a lost disk"},
		remedy: func(w *world) {
			w.diskFaults[1].Store(nil)
			w.startEmpty(1)
		},
		forAll: true,
	},
	{
		name: "a node joins while a member is over its quota",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.FailDisk(1, kvtest.DiskOverQuota)
			time.Sleep(30 * time.Second)
			w.start(3)
			time.Sleep(2 * time.Minute)
			w.True(w.lists("no-writes"))
			w.False(w.lists("member-down"))
		},
		says:   []string{"make space on its volume"},
		remedy: func(w *world) { w.FailDisk(w.culprit("%s takes no writes"), kvtest.DiskHealthy) },
	},
	{
		name: "a lone node's table stays unreadable",
		cause: func(w *world) {
			w.form(0)
			w.pauseWriting()
			w.NoError(w.db().Backup(w.ctx, "/backup"))
			w.copyDir(w.Node(0).Disk(), "/backup", w.Node(5).Disk(), "/backup")
			w.failTableReads(0)
		},
		says: []string{"restore a backup of this node"},
		remedy: func(w *world) {
			w.lose(0)
			w.diskFaults[0].Store(nil)
			w.copyDir(w.Node(5).Disk(), "/backup", w.Node(0).Disk(), "/node")
			w.start(0)
		},
	},
	{
		name: "tables cannot be created",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.refuse(2, vfs.OpCreate, ".table", syscall.EACCES)
			w.Error(probe.Flush(w.Node(2).DB()))
		},
		says:   []string{"before it has to refuse writes"},
		remedy: func(w *world) { w.mendDisk(w.speaker("before it has to refuse writes")) },
	},
	{
		name: "the write-ahead log cannot be synced",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.refuse(2, vfs.OpSyncData, ".log", syscall.EIO)
			time.Sleep(time.Minute)
		},
		says: []string{"writes resume by themselves"},
		remedy: func(w *world) {
			w.diskFaults[w.culprit("%s takes no writes")].Store(nil)
			w.await("writes to resume", func() bool { return !w.lists("no-writes") })
		},
	},
	{
		name: "a clean-up job deletes the write-ahead log",
		cause: func(w *world) {
			w.form(0, 1, 2)
			dir := probe.DataDir("/node")
			names, err := w.Node(2).Disk().List(dir)
			w.NoError(err)
			for _, name := range names {
				if strings.HasSuffix(name, ".log") {
					w.NoError(w.Node(2).Disk().Remove(dir + "/" + name))
				}
			}
		},
		says: []string{"keep clean-up jobs and log rotation out"},
		remedy: func(w *world) {
			cleaned := w.speaker("keep clean-up jobs and log rotation out")
			time.Sleep(time.Minute)
			w.True(w.lists("files-deleted"))
			w.True(w.serves(), "the problem must not affect the advice or the probes")
			w.roll(cleaned)
			w.False(w.lists("files-deleted"))
		},
	},
	{
		name: "the directory is moved",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.NoError(w.Node(2).Disk().Rename("/node", "/moved"))
		},
		says: []string{"Put the directory back"},
		remedy: func(w *world) {
			// The other machines relay the cause under the member's name.
			moved := w.speaker("The cause: /node/data")
			w.NoError(w.Node(moved).Disk().Rename("/moved", "/node"))
		},
	},
}

// setTableAside renames the table that the advice names, while its node is stopped.
func (w *world) setTableAside() {
	const advice = "add .damaged to the name of "
	i := w.speaker(advice)
	_, rest, _ := strings.Cut(w.said(advice), advice)
	table, _, _ := strings.Cut(rest, ",")
	w.stop(i)
	w.NoError(w.Node(i).Disk().Rename(table, table+".damaged"))
	w.refuse(i, vfs.OpRead, table, syscall.EIO)
	w.start(i)
}

// failTableReads flushes machine i's data to a table, and makes a compaction fail to read it.
func (w *world) failTableReads(i int) {
	w.NoError(probe.Flush(w.Node(i).DB()))
	w.refuse(i, vfs.OpRead, ".table", syscall.EIO)
	w.Error(probe.Compact(w.Node(i).DB()))
}

// mendDisk ends the fault of machine i's disk, and waits until its problem has ended without a restart.
func (w *world) mendDisk(i int) {
	w.diskFaults[i].Store(nil)
	w.await("the end of the disk errors", func() bool { return !w.lists("disk-errors") })
}
