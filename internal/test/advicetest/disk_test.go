//go:build system || invariants

package advicetest

import (
	"strings"
	"syscall"
	"time"

	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/lsm/vfs"
)

var diskRows = []row{
	{
		name: "tables cannot be read",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.NoError(probe.Flush(w.Node(2).DB()))
			w.refuse(2, vfs.OpRead, ".table", syscall.EIO)
			w.Error(probe.Compact(w.Node(2).DB()))
		},
		says:   []string{"is mounted and sound", "A table cannot be read"},
		remedy: func(w *world) { w.mendDisk(w.speaker("is mounted and sound")) },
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
}

// mendDisk ends the fault of machine i's disk, and waits until its problem has ended without a restart.
func (w *world) mendDisk(i int) {
	w.diskFaults[i].Store(nil)
	w.await("the end of the disk errors", func() bool { return !w.lists("disk-errors") })
}
