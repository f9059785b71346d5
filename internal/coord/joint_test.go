package coord

import (
	"fmt"
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/replica"
)

// A moved is the old and the new owners of a partition, as sets of nodes with a bit each. Those in
// far are in another data centre than the coordinator.
type moved struct{ old, next, far uint64 }

// allMoves gives, up to the names of nodes, all pairs of sets of one to five owners in two data
// centres. Without KVTEST_SIZE=torture, more than seven nodes are all in one.
func allMoves() []moved {
	all := []moved{{}}
	for _, kind := range []moved{{1, 0, 0}, {0, 1, 1}, {1, 1, 0}, {1, 0, 1}, {0, 1, 0}, {1, 1, 1}} {
		for _, m := range all {
			for {
				i := bits.Len64(m.old | m.next)
				m = moved{m.old | kind.old<<i, m.next | kind.next<<i, m.far | kind.far<<i}
				if max(bits.OnesCount64(m.old), bits.OnesCount64(m.next)) > 5 {
					break
				}
				all = append(all, m)
			}
		}
	}
	return slices.DeleteFunc(all, func(m moved) bool {
		return m.old == 0 || m.next == 0 || bits.Len64(m.old|m.next) > 7 && m.far != 0 && !effort.IsTortureRun()
	})
}

// targets are the nodes of a set. A node's UID is its bit.
func (m moved) targets(set uint64) (targets []cluster.Target) {
	for ; set != 0; set &= set - 1 {
		bit := set & -set
		n := &cluster.Node{UID: bit, Near: m.far&bit == 0, Centre: fmt.Sprint(m.far&bit == 0)}
		targets = append(targets, cluster.Target{Node: n, Incoming: m.old&bit == 0, Outgoing: m.next&bit == 0})
	}
	return targets
}

// enough is what a level means, said anew: whether the nodes in have meet it among the owners.
func (m moved) enough(level Level, owners, have uint64) bool {
	most := func(of uint64) bool { return 2*bits.OnesCount64(have&of) > bits.OnesCount64(of) }
	switch near, far := owners&^m.far, owners&m.far; level {
	case One:
		return have&owners != 0
	case Quorum:
		return most(owners)
	case All:
		return have&owners == owners
	case LocalOne:
		return have&near != 0
	case LocalQuorum:
		return most(near)
	case EachQuorum:
		return (near == 0 || most(near)) && (far == 0 || most(far))
	}
	return bits.OnesCount64(have&owners) >= int(level-AtLeast)
}

// meets reports whether the nodes in have meet a need of the targets.
func meets(need replica.Need, targets []cluster.Target, have uint64) bool {
	var set uint64
	for i := range targets {
		if have&targets[i].UID != 0 {
			set |= 1 << i
		}
	}
	return need.Met(set)
}

var allLevels = []Level{One, Quorum, All, LocalOne, LocalQuorum, EachQuorum, AtLeast + 1, AtLeast + 2, AtLeast + 3, AtLeast + 4, AtLeast + 5}

// TestJointNeed: answers are enough during a move just if they would be both before and after it.
// So any two levels that intersect in one epoch do across consecutive ones.
func TestJointNeed(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, m := range allMoves() {
		all, old, next := m.old|m.next, m.targets(m.old), m.targets(m.next)
		for _, level := range allLevels {
			before, _ := level.requiredAnswers(old)
			after, _ := level.requiredAnswers(next)
			for _, op := range []string{OpGet, OpPut} {
				targets, need, err := chooseTargetsDuringMove(&QuorumFailure{Op: op, Level: level}, m.targets(all))
				if possible := m.enough(level, m.old, all) && m.enough(level, m.next, all); possible != (err == nil) {
					t.Fatalf("%b, %s at %v: %v", m, op, level, err)
				} else if !possible {
					continue
				}
				if op == OpPut && len(targets) != bits.OnesCount64(all) {
					t.Fatalf("%b: a write at %v leaves owners out", m, level)
				}
				fewest := len(targets)
				for have := range all + 1 {
					a, b := m.enough(level, m.old, have), m.enough(level, m.next, have)
					if meets(need, targets, have) != (a && b) || op == OpPut && (meets(before, old, have) != a || meets(after, next, have) != b) {
						t.Fatalf("%b, %s at %v: %b is judged wrongly", m, op, level, have)
					}
					if a && b {
						fewest = min(fewest, bits.OnesCount64(have))
					}
				}
				if asked := need.Prefix(len(targets)); asked != fewest {
					t.Fatalf("%b, %s at %v: %d are asked first where %d are enough", m, op, level, asked, fewest)
				}
			}
		}
	}
}

// TestJointHolders: what a read of a majority returns during a move is held by most old owners and,
// unless the streaming is sure to bring it, by most new ones.
func TestJointHolders(t *testing.T) {
	for _, m := range allMoves() {
		for _, level := range []Level{Quorum, All, EachQuorum} {
			targets, need, err := chooseTargetsDuringMove(&QuorumFailure{Op: OpGet, Level: level}, m.targets(m.old|m.next))
			require.NoError(t, err)
			for _, settled := range []bool{false, true} {
				holders := readRepairQuorum(targets, level, need, settled)
				for have := range (m.old | m.next) + 1 {
					if meets(holders, targets, have) != (m.enough(Quorum, m.old, have) && (settled || m.enough(Quorum, m.next, have))) {
						t.Fatalf("%b at %v, settled %v: %b is judged wrongly", m, level, settled, have)
					}
				}
			}
		}
	}
}
