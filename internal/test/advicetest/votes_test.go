//go:build system || invariants

package advicetest

import (
	"slices"
	"time"
)

// awaitFirstMember returns as soon as a node that runs has learned the first epoch, before its messages tell others.
func (w *world) awaitFirstMember(among ...int) int {
	const lessThanAMessage = 100 * time.Microsecond
	for began := time.Now(); time.Since(began) < time.Minute; time.Sleep(lessThanAMessage) {
		if i := slices.IndexFunc(among, func(i int) bool { return w.Node(i).DB().Ring() != nil }); i >= 0 {
			return among[i]
		}
	}
	w.FailNow("no cluster is formed")
	return 0
}

// agreeWithoutMembers leaves machine 2 as the only running node that has voted for a cluster of machines 0 and 1.
// Machine 2 and an empty node then agree on that cluster again.
func agreeWithoutMembers(w *world) {
	w.seeds(0, 1, 2)
	w.writeThrough()
	w.expect(2)
	w.start(0, 1)
	first := w.awaitFirstMember(0, 1)
	second := 1 - first
	w.Crash(second)
	w.lose(first)

	w.start(second, 2)
	w.awaitFirstMember(second)
	w.Crash(second)
	w.restart(2)
	w.start(first)
}

var voteRows = []row{
	{
		name:  "the founders are down, and are started",
		cause: agreeWithoutMembers,
		says:  []string{"a cluster was agreed on without this node"},
		remedy: func(w *world) {
			w.putBack(w.Running()[0].Index)
			w.start(0, 1)
			w.writeThrough(0, 1, 2)
		},
		forAll: true,
	},
	{
		name:  "the founders are permanently gone",
		cause: agreeWithoutMembers,
		says:  []string{"a cluster was agreed on without this node"},
		remedy: func(w *world) {
			w.startEmpty(0, 1, 2)
			w.writeThrough(0, 1, 2)
		},
		forAll: true,
	},
}
