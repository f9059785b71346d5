// Package move changes the members of a cluster that holds data, and rebalances the data. Package topology decides
// which epoch comes next. This package requests changes, collects the members' reports, and streams the data.
// DESIGN.md explains the design.
//
//	request  running a membership change from validation to completion  change.go
//	         agreeing on configuration changes and format upgrades      agree.go
//	         applying changed options; recovering from a lost majority  options.go, recover.go
//	plan     estimating a change's replica count and the bytes to send  plan.go
//	advise   what the operator should do about missing members          advice.go, outage.go
//	poll     collecting each member's health and progress               poll.go
//	drive    proposing the next step of a membership change             drive.go
//	roles    choosing owners with package fleet; graceful shutdown      roles.go
//	stream   copying partitions from their old owners                   stream.go, prefetch.go, page.go
//	         sending partitions to their new owners                     source.go
//	rebuild  streaming to a node that replaces a lost one               rebuild.go
//
// Rules:
//   - The epoch contains all the state of a change, so any voter can continue it after any restart.
//   - A move ends only when the new owners themselves confirm it, in the move's epoch (rule: commit-on-word).
//   - A partition is streamed from all old owners that are not lost (rule: stream-all).
//   - One goroutine both streams and deletes partitions, so the two never overlap.
//
// This package calls hints, cluster and store. The root package and repair call it.
package move
