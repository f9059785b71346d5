//go:build invariants

package worst

// The switches, as in off.go.
var Bounds, Filters, Caches, Slots, Leases, Blankets, Sums, Digests, Latency bool

var switches = map[string]*bool{
	"Bounds": &Bounds, "Filters": &Filters, "Caches": &Caches, "Slots": &Slots,
	"Leases": &Leases, "Blankets": &Blankets, "Sums": &Sums, "Digests": &Digests, "Latency": &Latency,
}

// Push turns the named switches on until restore is called. No node or tree may be open at either moment.
func Push(names ...string) (restore func()) {
	set := func(on bool) {
		for _, name := range names {
			*switches[name] = on
		}
	}
	set(true)
	return func() { set(false) }
}
