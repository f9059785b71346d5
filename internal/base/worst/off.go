//go:build !invariants

package worst

const (
	// Bounds is a test switch that adds false positives when the LSM tree checks its table metadata for a newer
	// version of a key. It affects half of all writes.
	Bounds = false
	// Filters makes every table filter report a possible match for every key.
	Filters = false
	// Caches makes every lookup in the memtables and the cache miss, so that all reads take the disk path.
	Caches = false
	// Slots is a test switch that makes a Paxos acceptor forget recent writes almost immediately. Each hash table
	// that tracks those writes gets only two slots.
	Slots = false
	// Leases is a test switch that makes Paxos leases expire immediately, so that competing writes do not wait for
	// a promised ballot to finish.
	Leases = false
	// RangePromises makes a Paxos acceptor replace its per-key promises, as early as allowed, with a single promise for
	// all keys.
	RangePromises = false
	// Checksums is a test switch that makes all partition checksums unknown, so that they never prove two replicas
	// equal.
	Checksums = false
	// Digests makes owners answer digest reads with a digest even for small values.
	Digests = false
	// Latency is a test switch that varies which owners a call prefers, by marking each as slow or fast at random.
	Latency = false
)

// Enable does nothing without the build tag "invariants".
func Enable(...string) (restore func()) { return func() {} }
