//go:build !invariants

package worst

const (
	// Bounds has a table seem to hold a higher dot for one write in two.
	Bounds = false
	// Filters admit every key.
	Filters = false
	// Caches has memory tell no key for certain, so that every read goes the way of the disk.
	Caches = false
	// Slots leaves an owner two slots for each kind of write that it remembers.
	Slots = false
	// Leases of ballots end at once.
	Leases = false
	// Blankets has blanket promises stand for all keys, and take the place of open promises as early as they may.
	Blankets = false
	// Sums are equal to no others.
	Sums = false
	// Digests stand for values of any size.
	Digests = false
	// Latency has any owner seem slow or quick, from one call to the next.
	Latency = false
)

// Push does nothing in this build.
func Push(...string) (restore func()) { return func() {} }
