package paxos_test

import (
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// The state search is in package paxos because it saves and restores an Acceptor's internal state. This init
// supplies the functions that the search cannot import without a cycle.
func init() {
	p := &paxos.Product
	p.Alive, p.AllExpired = siblings.LiveValues, siblings.AllExpired
	p.MergeStates, p.LastDeadline = siblings.MergeCRDTs, siblings.LatestExpiryMillis
	p.OpenTo = func(r replica.Record, d paxos.ReadUncertainty, q *replica.Request) bool {
		return (&store.LocalRecord{Record: r, ReadUncertainty: d}).NeedsConfirmationForRead(q)
	}
}
