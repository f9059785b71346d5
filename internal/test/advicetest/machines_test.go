//go:build system || invariants

package advicetest

import (
	"context"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

func formWithColdTables(w *world) {
	w.settings[0].ColdDir, w.settings[0].ColdAfter = "/cold", time.Second
	w.form(0)
	w.NoError(probe.Compact(w.db()))
	w.await("a cold table", func() bool { return w.db().Metrics().Engine.ColdTables > 0 })
}

var machineRows = []row{
	{
		name:  "a link is cut",
		cause: func(w *world) { w.form(0, 1, 2); w.Cut(0, 1); w.Cut(1, 0) },
		says:  []string{"check the routes and firewalls"},
		remedy: func(w *world) {
			// The message may go on with the link's other direction.
			target := w.named("does not reach %s")[0]
			w.ElementsMatch([]int{0, 1}, []int{w.culprit("%s does not reach"), target})
			w.Heal()
		},
	},
	{
		name: "a data centre is cut off",
		cause: func(w *world) {
			for i := range 4 {
				w.settings[i].DataCenter = []string{"west", "east"}[i/3]
			}
			w.form(0, 1, 2, 3)
			w.Partition([]int{3})
		},
		says: []string{"so check the link first"},
		remedy: func(w *world) {
			w.Equal([]int{3}, w.namedBy(0, "no answer from %s"))
			w.Heal()
		},
	},
	{
		name: "a clock is wrong",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.Skew(2, time.Hour)
			w.hear("the clock of this node is far from")
			w.stop(0, 1)
			w.fails(w.briefly(func(ctx context.Context) error { return w.db().Delete(ctx, "absent", kvstore.One) }))
			w.start(0, 1)
			time.Sleep(5 * time.Second) // While only two nodes run, neither can tell whose clock is wrong.
		},
		says:   []string{"the clock of this node is far from", "this node's wall clock is more than"},
		remedy: func(w *world) { w.Skew(w.speaker("the clock of this node is far from"), 0) },
	},
	{
		name: "a volume is full",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.Node(2).Disk().SetCapacity(w.Node(2).Disk().Used())
		},
		says: []string{"make space on its volume", "puts are refused when the volume is full"},
		remedy: func(w *world) {
			i := w.culprit("%s takes no writes")
			w.Equal(i, w.culprit("%s is near a limit"))
			w.Node(i).Disk().SetCapacity(1 << 30)
		},
	},
	{
		name: "a member with a full volume misses a change",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.stop(2)
			w.start(3)
			w.hear("start it, or remove it")
			w.start(2)
			// A volume that is merely full would still take the epoch, in the space that the engine has reserved.
			w.FailDisk(2, kvtest.DiskOverQuota)
			time.Sleep(5 * time.Second)
		},
		says:   []string{"has yet to fetch and store"},
		remedy: func(w *world) { w.FailDisk(w.speaker("has yet to fetch and store"), kvtest.DiskHealthy) },
	},
	{
		name: "the cold volume is full",
		cause: func(w *world) {
			formWithColdTables(w)
			w.Node(0).Disk().SetCapacity(w.Node(0).Disk().Used())
		},
		says:   []string{"tables stay on the first volume"},
		remedy: func(w *world) { w.Node(0).Disk().SetCapacity(1 << 30) },
	},
	{
		name: "the cold volume is not mounted",
		cause: func(w *world) {
			formWithColdTables(w)
			w.NoError(w.Node(0).Disk().Rename("/cold", "/unmounted"))
		},
		says:   []string{"mount its volume again"},
		remedy: func(w *world) { w.NoError(w.Node(0).Disk().Rename("/unmounted", "/cold")) },
	},
	{
		name: "a disk is slow",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.SlowDisk(2, 3*time.Second)
			w.fails(w.Node(2).DB().Health(w.ctx))
		},
		says:   []string{"or more to sync; check the disk"},
		remedy: func(w *world) { w.SlowDisk(2, 0) },
	},
}
