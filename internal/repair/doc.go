// Package repair makes the replicas of a partition converge. It implements both ends of each of its protocols, and
// DESIGN.md explains the design.
//
//	exchange   two owners compare Merkle trees and send what differs   exchange*.go, comparison.go
//	checksums  two owners compare checksums to skip equal partitions   checksums.go
//	catch-up   background anti-entropy repairs recent writes           catchup.go
//	deletes    a node with a full disk fetches the deletes it missed   fulldisk.go
//	verify     daily anti-entropy compares all records, however old    verify.go
//	round      all owners agree on which tombstones may be purged      round*.go
//	recovery   an owner that lost data gets it back                    recovery.go, recovery_fetch.go
//	replace    an owner fetches the data of a table it cannot read     unreadable.go
//	batch      an owner stores the hints and repairs that it receives  batch.go
//
// The package uses these terms:
//   - An exchange is an anti-entropy session. It ignores records newer than its cutoff timestamp.
//   - A horizon is a partition's watermark for tombstone GC. All owners hold every write up to that timestamp.
//   - A closed timestamp is the timestamp at or below which an owner rejects new writes.
//   - A tombstone GC round, or horizon round, advances a horizon. Its first step raises the closed timestamps.
//   - A repair request is a durable note that this node has missed writes to a partition.
//
// Rules:
//   - An exchange compares records up to a cutoff in the past, rereads each record before sending it, and merges
//     the records that it receives (rule: exchange-at-a-cut).
//   - A round needs all owners to have intact data and to be in the same epoch (rule: horizon).
//   - Rounds and routine exchanges do not read partitions whose checksums are equal (rule: equal-checksums).
//   - Recovery needs N−W+1 intact owners, which first raise their closed timestamps (rule: incomplete-owner).
//   - All work yields to clients through store.Throttle, and no request outlasts MaxRequest.
//
// This package calls hints, move, cluster and store. The root package and inspect call it.
package repair
