package sim

import (
	"reflect"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/kvtest"
)

// LimitCalls returns the options for a cluster whose nodes have the given MaxCalls.
func LimitCalls(maxCalls int) *kvtest.Options {
	return &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxCalls = maxCalls }}
}

// FillCallLimit makes a node or a client refuse calls until free is called, as if MaxCalls calls were stuck. Real calls
// would need a fault to get stuck, and would time out.
func FillCallLimit[T kvstore.DB | client.Client](kv *T) (free func()) {
	field := reflect.ValueOf(kv).Elem().FieldByName("life")
	limit := reflect.NewAt(field.Type().Elem(), field.UnsafePointer()).Interface().(*run.Lifecycle).CallLimit
	if limit == nil {
		panic("sim: MaxCalls is not set")
	}
	// The places outnumber every limit in a test, so that the end of a real call frees none.
	const places = 10_000
	for range places {
		limit.Enter()
	}
	return func() {
		for range places {
			limit.Leave()
		}
	}
}

// A LimitedKV is a way into a cluster, with the means to make it refuse calls.
type LimitedKV struct {
	kvstore.KV
	// Fill makes the KV refuse calls until free is called.
	Fill func() (free func())
}

// LimitedKVs returns the three places where MaxCalls can refuse a call: an embedded node, a client, and the node behind a
// client. They leave node 0 alone. The cluster must come from LimitCalls.
func LimitedKVs(c *kvtest.Cluster, maxCalls int) []LimitedKV {
	db := c.Node(1).DB()
	fillNode := func() func() { return FillCallLimit(db) }
	limited := c.Client(&client.Options{MaxCalls: maxCalls, SeedsOnly: true}, 2)
	return []LimitedKV{
		{db, fillNode},
		{limited, func() func() { return FillCallLimit(limited) }},
		{c.Client(&client.Options{SeedsOnly: true}, 1), fillNode},
	}
}
