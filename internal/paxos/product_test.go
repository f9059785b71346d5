package paxos_test

import (
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// The search lies within package paxos, since it keeps the state of an Acceptor. This gives it the decisions
// that it cannot import from there.
func init() {
	p := &paxos.Product
	p.Alive, p.AllExpired = siblings.Alive, siblings.AllExpired
	p.MergeStates, p.LastDeadline = siblings.MergeStates, siblings.LastDeadline
	p.OpenTo = func(r replica.Record, d paxos.Doubts, q *replica.Request) bool {
		return (&store.LocalRecord{Record: r, Doubts: d}).IsContestedFor(q)
	}
}
