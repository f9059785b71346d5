// Package coord carries out one call of a caller at the owners of its keys. It deals in
// records and versions; the root package makes items of them. DESIGN.md has the reasons.
//
//	reads           get.go, readcall.go, dispute.go, session.go
//	plain writes    put.go, writecall.go, tally.go, ahead.go
//	causal writes   causal*.go, update.go, mutate.go
//	ballots         ballot.go for package strong; proposer.go for calls that meet one
//	many keys       getmany.go, putmany.go
//	by another node forward*.go
//	who is enough   level.go, targets.go, joint.go
//
// Rules:
//   - Answers count only within one epoch; a call that meets a newer one goes on in it.
//   - A quorum read returns only what a quorum holds (rule: write-back).
//   - A causal write is synced at one owner before it is sent (rule: causal-chain).
//   - A failure says whether anything may have been stored (rule: known-outcome).
//   - A plain put allocates nothing, and neither it nor a get starts a timer.
//
// It calls owner, hints, cluster and store. The root package, strong, scan and watch call it, with
// checked keys and, but for Update, from inside run.Life.Calls.
package coord
