package defaults

import "slices"

// table has every call that reads or changes a key. TestTableHasEveryCall sees to that.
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
	// name has the call and its options as the product spells them, since the two are compared word by word.
	name  string
	class class
	suits kind // of value, on which it does most
	rule  rule
	way   way
	run   func(*op)
	needs need
}

// A class is what docs/guarantees.md takes a call for.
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

// A way leads into the store.
type way int

const (
	onNode way = iota
	onClient
	onEither // the node or the client, by chance
	overHTTP
	overRedis
)

// A need is what a call wants of its key, or of its caller.
type need int

const (
	anyKey       need = iota
	groupKey          // a key in a group
	ordinaryKey       // a key in none, as prefixes and the Redis protocol need
	knownVersion      // a version, which the caller reads first if it has none
)

// canMeet reports whether two calls can be made on one key.
func canMeet(a, b *row) bool {
	return !(a.needs == groupKey && b.needs == ordinaryKey || a.needs == ordinaryKey && b.needs == groupKey)
}

// named gives the row with a name.
func named(name string) *row {
	return table[slices.IndexFunc(table, func(r *row) bool { return r.name == name })]
}
