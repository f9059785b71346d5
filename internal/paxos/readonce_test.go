package paxos

import (
	"iter"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/vclock"
)

// An arrival is one message at one of three owners.
type arrival struct {
	owner int
	what  string // "write", "newer" or "read repair"
}

// TestSearchReadOnce: a plain write, its read repair and a newer write reach three owners in every order. No
// read counts a majority for the write while its coordinator counts one against it (rule: read-once).
func TestSearchReadOnce(t *testing.T) {
	var owners [3]Acceptor
	stamp, shown, missed := uint64(1<<30), 0, 0
	var arrivals []arrival
	for i := range owners {
		arrivals = append(arrivals, arrival{i, "write"}, arrival{i, "newer"})
	}
	for order := range orders(append(arrivals, arrival{1, "read repair"}, arrival{2, "read repair"})) {
		stamp += 2
		write, newer := vclock.Dot{Stamp: stamp, Actor: 4}, vclock.Dot{Stamp: stamp + 1, Actor: 8}
		var above [3]vclock.Dot
		holders, objections := 0, 0
		for _, m := range order {
			switch a := &owners[m.owner]; m.what {
			case "newer":
				above[m.owner] = newer
			case "write":
				if !a.AckOrRejectWrite(token, write, above[m.owner], clock).IsZero() {
					objections++
				}
				if m.owner == 0 && above[0].IsZero() { // the read finds it there
					holders++
				}
			case "read repair":
				if above[m.owner].IsZero() {
					a.MarkWriteReceivedIndirectly(token, write)
				}
				if above[m.owner].IsZero() || !a.MayRejectWrite(token, write, false) {
					holders++
				}
			}
		}
		switch {
		case holders >= 2:
			shown++
			require.Less(t, objections, 2, "%v", order)
		case objections >= 2:
			missed++
		}
	}
	require.NotZero(t, shown)
	require.NotZero(t, missed)
}

// orders gives every permutation, in the memory of all.
func orders(all []arrival) iter.Seq[[]arrival] {
	return func(yield func([]arrival) bool) {
		var from func(i int) bool
		from = func(i int) bool {
			if i == len(all) {
				return yield(all)
			}
			for j := i; j < len(all); j++ {
				all[i], all[j] = all[j], all[i]
				more := from(i + 1)
				all[i], all[j] = all[j], all[i]
				if !more {
					return false
				}
			}
			return true
		}
		from(0)
	}
}
