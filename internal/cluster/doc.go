// Package cluster knows the members, the epoch and who is up, compares clocks, and
// carries requests between nodes.
//
//	View, Node    the epoch and how to reach its members    view.go, health.go
//	Ask, Send     a request to another node                 ask.go
//	Handle        a request from another node               request.go
//	members' loop gossip and the agreement of epochs        members.go, gossip.go, epochs.go
//	joining       seeds, founding, why a node is not ready  seeds.go, founding.go, expect.go, ready.go
//	which cluster what the seeds mean; members that call    meeting.go, knocks.go
//	coming back   a new node whose owners have all stopped  deserted.go
//	misfits       seeds that are separate stores            misfit.go
//	clocks        whose wall clock is wrong                 clock*.go
//	older copies  whether this directory is one             oldercopy.go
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
