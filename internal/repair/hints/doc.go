// Package hints implements hinted handoff. It stores acknowledged writes for owners that missed them, and delivers
// them when the owner is back.
//
// Hints are stored in the outbox, a node-local part of the store, with at most one hint per owner and key. If there
// is no space or time for a hint, a dirty mark is stored instead, which tells the owner to run anti-entropy on the
// partition. A sloppy-quorum hint (replica.Hint.Sloppy) counts towards a write's quorum in place of an owner, as
// in Dynamo. Each node has a closed timestamp, at or below which it accepts no more sloppy-quorum hints.
//
//	accepting a hint; the main loop         hints.go
//	writing hints and dirty marks to disk   save.go
//	sending them to their owners            deliver.go; replica.Handoff decides when and how fast
//	sloppy-quorum hints                     sloppy.go
//	writes that no other node may have      lastcopy.go
//
// Rules:
//   - A hint is deleted only when its owner has the record on disk or has permanently rejected it
//     (rule: hint-until-held).
//   - A sloppy-quorum hint is never replaced by a dirty mark.
//   - A node accepts a sloppy-quorum hint only above its closed timestamp, and keeps that timestamp below the hint
//     until delivery. Tombstone GC never passes this timestamp on any member. So while the hint waits, no owner
//     purges a newer tombstone or begins to reject the hint as too old.
//   - When a key's owners change, its sloppy-quorum hints are redirected to them (rule: hints-follow).
//   - One goroutine owns the state and writes the outbox. Other goroutines add to its pendingWork.
//
// This package calls cluster and store. Packages coord, repair, move and inspect call it.
package hints
