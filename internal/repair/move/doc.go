// Package move changes the members of a cluster that holds data, and rebalances the data. Package topology decides
// which epoch comes next. This package requests changes, collects the members' reports, and streams the data.
// DESIGN.md explains the design.
//
//	request  a caller's change, from validation to completion    change.go
//	         agreeing on an epoch, an intent or a format         agree.go
//	         changed options; recovery from a lost majority      options.go, recover.go
//	plan     the resulting replica count and the bytes to send   plan.go
//	advise   what the operator should do about missing members   advice.go
//	poll     collecting each member's report                     poll.go
//	drive    proposing the next epoch                            drive.go
//	roles    the inputs for package fleet; shutting down         roles.go
//	stream   copying partitions from their old owners            stream.go, prefetch.go, page.go
//	         serving them as an old owner                        source.go
//	rebuild  streaming to a node that replaces a lost one        rebuild.go
//
// Rules:
//   - The epoch contains all the state of a change, so any voter can continue it after any restart.
//   - A move ends only when the new owners themselves confirm it, in the move's epoch (rule: commit-on-word).
//   - A partition is streamed from all old owners that are not lost (rule: pull-all).
//   - One goroutine both streams and deletes partitions, so the two never overlap.
//
// This package calls hints, cluster and store. The root package and repair call it.
package move
