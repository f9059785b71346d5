package vclock

// An Order is the causal relation between two histories or two sets. The order is partial, so the two may be
// concurrent.
type Order uint8

const (
	Equal      Order = iota // Both sides have seen the same writes.
	Before                  // The receiver has seen a strict subset of the argument's writes.
	After                   // The receiver has seen a strict superset of the argument's writes.
	Concurrent              // Each side has seen a write that the other has not.
)

func (o Order) String() string {
	return [...]string{"equal", "before", "after", "concurrent"}[o]
}

// causalOrder returns the causal order of a first version relative to a second. One version covers another if it
// has seen all of the other's writes.
func causalOrder(firstCoversSecond, secondCoversFirst bool) Order {
	switch {
	case firstCoversSecond && secondCoversFirst:
		return Equal
	case secondCoversFirst:
		return Before
	case firstCoversSecond:
		return After
	}
	return Concurrent
}
