//go:build !invariants

package worst

const (
	// Bounds makes the LSM tree's quick check for a newer version of a key, which uses only table metadata, give a
	// false positive for half of all writes.
	Bounds = false
	// Filters makes every table filter report a possible match for every key.
	Filters = false
	// Caches makes every lookup in the memtables and the cache miss, so that all reads take the disk path.
	Caches = false
	// Slots makes a Paxos acceptor forget recent writes almost immediately, by shrinking its hash tables of them to two
	// slots each.
	Slots = false
	// Leases removes the time for which competing writes wait for a promised Paxos ballot to finish.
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
