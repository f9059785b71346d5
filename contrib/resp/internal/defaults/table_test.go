//go:build system || invariants

package defaults

import "slices"

// table lists every call that reads or changes a key. TestTableHasEveryCall checks that it is complete.
var table = slices.Concat(
	through(onNode, "DB", storeCalls),
	through(onClient, "Client", storeCalls),
	through(onNode, "DB", nodeCalls),
	typedCalls,
	lockCalls,
	httpCalls,
	redisCalls,
)

// A row is one call, with the options that change its meaning.
type row struct {
	// name spells the call and its options exactly as the API does, because a test compares them word by word.
	name  string
	class class
	suits kind // the kind of value that exercises the call best
	rule  rule
	way   way
	run   func(*op)
	needs need
}

// A class is the category of a call in docs/guarantees.md.
type class int

const (
	plainRead class = iota
	strongRead
	scan
	watch
	mirror
	plainWrite
	causalWrite
	strongWrite
)

func (c class) writes() bool { return c >= plainWrite }

// A way is an access path to the store.
type way int

const (
	onNode way = iota
	onClient
	onEither // the node or the client, by chance
	overHTTP
	overRedis
)

// A need is a call's requirement on its key or its caller.
type need int

const (
	anyKey       need = iota
	groupKey          // a key in a group
	ordinaryKey       // a key outside any group, as prefixes and the Redis protocol require
	knownVersion      // a version, which the caller reads first if it has none
)

// canMeet reports whether two calls can be made on one key.
func canMeet(a, b *row) bool {
	return !(a.needs == groupKey && b.needs == ordinaryKey || a.needs == ordinaryKey && b.needs == groupKey)
}

// named returns the row with the given name.
func named(name string) *row {
	return table[slices.IndexFunc(table, func(r *row) bool { return r.name == name })]
}
