//go:build system || invariants

package advicetest

import (
	"regexp"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
)

// A recurringFault strikes the last of three members again and again, until the operator removes its cause.
type recurringFault struct {
	name string
	// says is the remedy, and names is the part of the message that names the member, at the %s.
	says, names string
	prepare     func(*world)
	// strike causes the fault once, and lets it heal.
	strike func(*world)
	// awaitsEnd also waits until the problem has ended, which takes an hour.
	awaitsEnd bool
}

var recurrences = regexp.MustCompile(`\d+ times`)

func (f recurringFault) row() row {
	return row{
		name: f.name,
		cause: func(w *world) {
			if f.prepare != nil {
				f.prepare(w)
			} else {
				w.form(0, 1, 2)
			}
			for range 3 {
				time.Sleep(20 * time.Second)
				f.strike(w)
			}
		},
		says: []string{f.says},
		remedy: func(w *world) {
			w.Contains(w.named(f.names), len(w.Running())-1)
			w.idle(time.Minute)
			w.listen()
			w.Equal("3 times", recurrences.FindString(w.said(f.says)))
			if f.awaitsEnd {
				w.idle(10 * time.Minute)
				w.False(w.lists("flapping"))
			}
		},
	}
}

var flappingRows = []row{
	recurringFault{
		name: "a member keeps crashing", says: "for a panic, a lack of memory", names: "%s has restarted without a shutdown",
		prepare: func(w *world) {
			w.setAll(func(o *kvstore.Options) { o.GossipInterval, o.SuspectAfter = 5*time.Second, 30*time.Second })
			w.form(0, 1)
		},
		strike: func(w *world) {
			w.Crash(1)
			w.start(1)
		},
		awaitsEnd: true,
	}.row(),
	{
		name: "a member keeps closing and exiting",
		cause: func(w *world) {
			w.form(0, 1)
			w.pauseWriting()
			for range 10 {
				time.Sleep(35 * time.Second)
				w.restart(1)
			}
		},
		says: []string{"check why its process exits"},
		remedy: func(w *world) {
			w.Equal(1, w.culprit("%s has stopped and started again"))
			w.idle(time.Minute)
			w.listen()
			w.Equal("10 times", recurrences.FindString(w.said("check why its process exits")))
		},
	},
	recurringFault{
		name: "a member keeps becoming unreachable", says: "and whether either process is paused", names: "%s was unreachable from n0",
		prepare: func(w *world) { w.form(0, 1) },
		strike:  func(w *world) { cutOffBriefly(w, 1) },
	}.row(),
	recurringFault{
		name: "a member keeps losing its network", says: "and whether its process is paused", names: "%s has lost contact",
		strike: func(w *world) { cutOffBriefly(w, 2) },
	}.row(),
	recurringFault{
		name: "a volume keeps filling up", says: "enlarge its volume if that fills up", names: "%s has stopped taking writes",
		strike: func(w *world) {
			w.Node(2).Disk().SetCapacity(w.Node(2).Disk().Used())
			time.Sleep(20 * time.Second)
			w.Node(2).Disk().SetCapacity(1 << 30)
			time.Sleep(20 * time.Second)
		},
	}.row(),
	recurringFault{
		name: "a disk keeps becoming slow", says: "check what else uses that disk", names: "the disk of %s became slow",
		strike: func(w *world) {
			w.SlowDisk(2, 300*time.Millisecond)
			time.Sleep(15 * time.Second)
			w.SlowDisk(2, 0)
			time.Sleep(15 * time.Second)
		},
	}.row(),
	recurringFault{
		name: "a disk keeps damaging data", says: "and replace that if it is failing", names: "%s has found damaged data",
		strike: func(w *world) { w.NoError(probe.EraseKeyAndMarkLost(w.Node(2).DB(), "key1")) },
	}.row(),
	recurringFault{
		name: "a cold volume keeps vanishing", says: "check the mount of that volume", names: "the cold directory of %s",
		prepare: formWithColdTables,
		strike: func(w *world) {
			w.NoError(w.Node(0).Disk().Rename("/cold", "/unmounted"))
			time.Sleep(15 * time.Second)
			w.NoError(w.Node(0).Disk().Rename("/unmounted", "/cold"))
			time.Sleep(15 * time.Second)
		},
	}.row(),
	recurringFault{
		name: "a clock keeps going wrong", says: "check what sets the time", names: "the clock of %s went wrong",
		strike: func(w *world) {
			w.Skew(2, -time.Hour)
			time.Sleep(20 * time.Second)
			w.Skew(2, 0)
			time.Sleep(20 * time.Second)
		},
	}.row(),
}

func cutOffBriefly(w *world, i int) {
	w.Partition([]int{i})
	time.Sleep(20 * time.Second)
	w.Heal()
	time.Sleep(10 * time.Second)
}
