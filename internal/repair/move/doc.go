// Package move changes the members of a cluster that holds data. Package topology decides
// which epoch comes next; this one asks for changes, gathers the facts, and copies the data.
// DESIGN.md has the reasons.
//
//	ask     a caller's change, from its checks to its end   change.go
//	        having an epoch, an intent or a format agreed   agree.go
//	        new options; the loss of a majority             options.go, recover.go
//	plan    what it leaves of the replicas; what it sends   plan.go
//	advise  what helps when members are missing             advice.go
//	survey  what each member says of its part               survey.go
//	drive   propose the next step                           drive.go
//	roles   the facts for package fleet; shutting down      roles.go
//	pull    copy partitions from their old owners           pull.go, feed.go, page.go
//	        and answer for them                             source.go
//	fill    the same for a directory that was lost          fill.go
//
// Rules:
//   - All that a change needs is in the epoch. Any voter can carry it on after any restart.
//   - A move ends on the new owners' own word, given in its epoch (rule: commit-on-word).
//   - A partition is pulled from all old owners that are not lost (rule: pull-all).
//   - One goroutine pulls and drops, so the two never overlap.
//
// It calls hints, cluster and store. Only the root package calls it.
package move
