//go:build !invariants

package worst

const (
	// Bounds makes the LSM tables appear to hold a newer version of the key for half of all writes.
	Bounds = false
	// Filters makes every table filter report a possible match for every key.
	Filters = false
	// Caches makes memory-only lookups inconclusive, so that every read takes the disk path.
	Caches = false
	// Slots shrinks the hash tables in which a Paxos acceptor remembers recent writes to two slots each.
	Slots = false
	// Leases makes the leases of Paxos ballots expire immediately.
	Leases = false
	// Blankets makes a Paxos acceptor replace its per-key promises, as early as allowed, with a single promise for
	// all keys.
	Blankets = false
	// Sums treats all partition checksums as unknown, so that they never prove two replicas equal.
	Sums = false
	// Digests makes owners answer digest reads with a digest even for small values.
	Digests = false
	// Latency randomly marks each owner as slow or fast on every call.
	Latency = false
)

// Enable does nothing without the build tag "invariants".
func Enable(...string) (restore func()) { return func() {} }
