// Package coord carries out one call of a caller at the owners of its keys. It deals in
// records and versions; the root package makes items of them. DESIGN.md and BALLOTS.md have the reasons.
//
//	reads           get.go, readcall.go, writeback.go; readstep.go has their decisions
//	                settle.go ends one by a ballot; expiry.go and confirm.go keep an expired value from coming back
//	                fullread.go goes on when full volumes refuse the write-back
//	writes          write.go chooses the plain, causal or ballot path for each
//	                fullwrite.go holds back a value that too few owners have room for
//	plain writes    plain.go, writecall.go, tally.go; ../paxos/write.go has their states
//	causal writes   causal.go, update_causal.go
//	strong calls    conditions.go, update.go; mutate.go for counters, sets and maps; stopwatch.go times an Update's function
//	ballots         propose.go is one call, and queue.go the calls that wait for one key
//	                slowfunctions.go orders a queue whose Updates have slow functions
//	                batch.go lets those that share a ballot decide, and conclude.go has their result chosen
//	                retries.go picks each ballot and its lease, phase.go who waits for the owners,
//	                and ballot.go has the messages; ../paxos/batch.go has the states
//	many keys       getmany.go, putmany.go, shares.go, scan.go, scan_pages.go, scan_join.go
//	by another node forward.go
//	who is enough   level.go, targets.go
//	errors          failure.go
//	memory          buffer.go lends that of large values, and copier.go fills that of results for many keys
//	checks of rules checks.go, under the tag invariants
//
// A plain Put that meets an Update waits at the owners, for at most 100 ms, while the Update's ballot holds the
// key. Stamped above that ballot, it then replaces the Update's value. Stamped below it, it meets objections, and
// finds out by a read whether the Update has seen it. If so the Put has taken effect, and if not it is stamped again.
// An Update whose record a Put has preceded at a majority runs again on the Put's value. If its record may have
// been seen before the Put replaced it, the Update ends with an unknown outcome.
//
// Rules:
//   - Answers count only within one epoch; a call that meets a newer one goes on in it.
//   - A quorum read returns only what a quorum holds (rule: write-back).
//   - A causal write is synced at one owner before it is sent (rule: causal-chain).
//   - A failure says whether anything may have been stored (rule: known-outcome).
//   - A strong call answers only from what is chosen, even if it writes nothing (rule: seal).
//   - A write that was sent is looked for before it is made again (rule: receipts).
//   - A plain put allocates nothing, and neither it nor a get starts a timer.
//
// It calls owner, hints, cluster and store. The root package and watch call it, with
// checked keys and, but for Update, from inside run.Lifecycle.Calls.
package coord
