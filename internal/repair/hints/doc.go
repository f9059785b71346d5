// Package hints keeps acknowledged writes for owners that missed them, and delivers them
// when the owner is back.
//
// There is one hint for each owner and key, in the store's outbox. Where there is no room
// or no time for a hint, a mark says instead that the owner has to exchange the partition.
// A counted hint stands in for an owner in a Sloppy write, as in Dynamo's sloppy quorum. Counted hints have a
// closed timestamp of their own, one for the whole node: it takes none that is stamped at or below that.
//
//	taking a hint; the loop           hints.go
//	writing hints and marks to disk   save.go
//	sending them to their owners      deliver.go; replica.Handoff says when and how fast
//	counted hints, and closing them   counted.go
//
// Rules:
//   - A hint is deleted only when its owner has the record on disk or has refused it for
//     good (rule: hint-until-held).
//   - A counted hint is never replaced by a mark. It is taken only above the closed timestamp,
//     and that stays below it. No horizon passes the closed timestamp of any member's hints, so no owner
//     refuses the hint, or purges a newer tombstone, while it is on its way.
//   - When a key's owners change, its counted hints follow (rule: hints-follow).
//   - One loop owns the state and writes the outbox; others leave work in its inbox.
//
// It calls cluster and store. Packages coord, repair, move and inspect call it.
package hints
