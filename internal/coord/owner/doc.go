// Package owner is the replica side of a call. It serves reads, writes, scans and Paxos prepares from the local
// store, for the local coordinator and for coordinators on other nodes.
//
// Rules:
//   - Local and remote writes both go through Owner.Write.
//   - A write is acknowledged only after it is synced (rule: synced-ack).
//   - No read is served while a join blocks requests (store.JoinFence).
//   - No quorum read is served while the data directory could be a stale copy, such as a restored snapshot.
//   - A very old write could resurrect a deleted value whose tombstone has been purged. It is accepted only if some
//     owner's current record already reflects it (rule: refuse-closed, see reread.go).
//
// This package calls cluster and store, and is called by coord.
package owner
