//go:build invariants

package worst

// These test switches each force an optimization into its worst case, such as a cache that always misses. off.go
// documents them.
var Bounds, Filters, Caches, Slots, Leases, RangePromises, Checksums, Digests, Latency bool

var switches = map[string]*bool{
	"Bounds": &Bounds, "Filters": &Filters, "Caches": &Caches, "Slots": &Slots,
	"Leases": &Leases, "RangePromises": &RangePromises, "Checksums": &Checksums, "Digests": &Digests, "Latency": &Latency,
}

// Enable turns the named switches on until restore is called. No node or LSM tree may be open during either call.
func Enable(testSwitches ...string) (restore func()) {
	set := func(on bool) {
		for _, name := range testSwitches {
			*switches[name] = on
		}
	}
	set(true)
	return func() { set(false) }
}
