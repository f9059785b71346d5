// Package cluster knows the members, the epoch and who is up, compares clocks, and
// carries requests between nodes.
//
//	New, Config    starting, listening and closing             cluster.go, config.go
//	View, Node     the epoch and how to reach its members      view.go, health.go, targets.go
//	Traffic        the bytes to each member and zone           traffic.go
//	Ask, Send      a request to another node                   ask.go
//	Multicast      one write for the owners in another centre  relay.go
//	Handle         a request from another node                 request.go
//	members' loop  gossip and the agreement of epochs          members.go, gossip.go, epochs.go
//	joining        the seeds; the first epoch of a cluster     seeds.go, founding.go
//	Ready          whether a node serves, and why not          ready.go
//	Confined       a node that reaches only its data centre    centres.go
//	which cluster  seeds and callers of another cluster        foreign.go
//	FindMember     whether an archived cluster still runs      predecessor.go
//	same name      two nodes that claim to be one member       duplicate.go
//	coming back    a new node whose owners have all stopped    rejoin.go
//	clocks         whose wall clock is wrong                   clocks.go, clockquery.go
//	older copies   whether this directory is one               oldercopy.go
//
// Rules:
//   - One goroutine owns the gossip and topology state machines. It makes their state
//     durable before it sends for them, and publishes an immutable View.
//   - Handlers run on a connection's reader and must not block (rule: never-block); what
//     may block goes through Request.Later.
//
// It calls store. It does not know what requests mean: the packages above it say with
// Handle, before Listen, which ones they answer.
package cluster
