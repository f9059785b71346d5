// Package cluster tracks the members, the current epoch and which nodes are up. It also compares clocks and carries
// requests between nodes.
//
//	New, Config      starting, listening and closing                cluster.go, config.go
//	View, Node       the epoch and how to reach its members         view.go, health.go, targets.go
//	Traffic          bytes exchanged with each member and zone      traffic.go
//	Ask, Send        requests to other nodes                        ask.go
//	Multicast        relaying a write to another data centre        relay.go
//	Handle           requests from other nodes                      request.go
//	membership loop  gossip and agreement on epochs                 members.go, gossip.go, epochs.go
//	epoch log        what each new epoch has changed                epochlog.go
//	joining          seeds; the first epoch of a cluster            seeds.go, bootstrap.go
//	Ready            whether a node serves, and why not             ready.go
//	confinement      a node that reaches only its data centre       centres.go
//	other clusters   seeds and peers of another cluster             foreign.go
//	predecessor      whether an archived cluster still runs         predecessor.go
//	duplicates       two processes that claim to be one member      duplicate.go
//	ErrAbandoned     a new node whose owners have all stopped       rejoin.go
//	clocks           detecting a wrong wall clock                   clocks.go, clockquery.go
//	watermark        deadlines that other clocks have passed        watermark.go
//	stale data       detecting a stale data directory               staledir.go
//
// Rules:
//   - One goroutine, the membership loop, owns the gossip and topology state machines. It makes their state durable
//     before it sends their messages, and publishes an immutable View.
//   - Handlers run on a connection's reader goroutine and must not block (rule: never-block). Work that may block
//     goes through Request.ServeOnWorker.
//
// The package depends on store and does not interpret requests. Higher packages register their operations with
// Handle before Listen is called.
package cluster
