// Package repair brings the owners of a partition together again. Both ends of each of its
// protocols are here; DESIGN.md has the reasons.
//
//	exchange  two owners compare hash trees and send what differs  exchange*.go, comparison.go
//	sums      they first find out where they may differ at all     sums.go
//	catch-up  exchanges of what lies above the horizon             catchup.go
//	room      a full node fetches the deletes that it has missed   room.go
//	verify    the daily exchange of all records                    exchange.go
//	round     all owners prove a horizon, so tombstones can go     round*.go
//	heal      an owner that lost data gets it back                 heal.go, heal_fetch.go
//	batch     an owner takes the records that any of these sends   batch.go
//
// An exchange is an anti-entropy session, and its cut is the stamp above which it ignores records. A
// horizon is a partition's GC watermark. A round advances it, and begins by raising the closed timestamp, at or
// below which an owner takes no new write. A need is a durable note that this node has
// missed writes of a partition.
//
// Rules:
//   - An exchange compares records up to a cut in the past, reads each one again before it
//     sends it, and joins what arrives (rule: exchange-at-a-cut).
//   - A round needs all owners, complete and in one epoch (rule: horizon).
//   - Rounds and routine exchanges read nothing where sums are equal (rule: equal-sums).
//   - A heal needs N−W+1 complete owners, which raise their closed timestamps first (rule: incomplete-owner).
//   - All of it yields to clients, by store.Throttle, and no request outlasts MaxRequest.
//
// It calls hints, cluster and store. The root package and inspect call it.
package repair
