// Package coord carries out one call of a caller at the owners of its keys. It deals in
// records and versions; the root package makes items of them. DESIGN.md and BALLOTS.md have the reasons.
//
//	which way       path.go chooses plain, causal or ballot for every write
//	reads           get.go, readstep.go, readcall.go, writeback.go, dispute.go, session.go
//	scans           scan*.go
//	plain writes    put.go, plain.go, writecall.go, tally.go, usage.go, ahead.go; writestep.go has their states
//	causal writes   causal*.go, update_causal.go
//	strong calls    conditions.go, update.go, mutate.go, redis.go; mixed.go for causal writes that meet a ballot
//	ballots         propose.go is one call, line.go those of a key, round.go, phase.go and ballot.go one ballot;
//	                roundstep.go has its states
//	many keys       getmany.go, putmany.go
//	by another node forward*.go
//	who is enough   level.go, targets.go, joint.go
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
// checked keys and, but for Update, from inside run.Life.Calls.
package coord
