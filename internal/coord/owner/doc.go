// Package owner is the replica side of a call. It serves reads, writes, scans and Paxos prepares from the local
// store, for the local coordinator and for coordinators on other nodes.
//
// Rules:
//   - Local and remote writes both go through Owner.Write.
//   - A write is acknowledged only after it is synced (rule: synced-ack).
//   - No read is served while store.JoinFence is raised. No quorum read is served until the data directory is known
//     not to be stale.
//   - A write older than the closed timestamp could resurrect a value whose tombstone was purged. It is accepted only
//     if an owner's current record confirms it (rule: refuse-closed, see reread.go).
//
// This package calls cluster and store, and is called by coord.
package owner
