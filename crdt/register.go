package crdt

import (
	"bytes"

	"example.com/kvstore/vclock"
)

// A register holds the values that no later assignment has overwritten. There is more than one only after
// concurrent assignments.
type register []registerValue

type registerValue struct {
	dot   vclock.Dot
	value []byte
}

func (a registerValue) itemDot() vclock.Dot         { return a.dot }
func (a registerValue) compare(b registerValue) int { return bytes.Compare(a.value, b.value) }

// Values returns the concurrently assigned values of a register, highest timestamp first. The result is empty if
// the register was never assigned. The values must not be modified.
func (s State) Values() [][]byte {
	out := make([][]byte, 0, len(s.store.register))
	for i := len(s.store.register) - 1; i >= 0; i-- {
		out = append(out, s.store.register[i].value)
	}
	return out
}
