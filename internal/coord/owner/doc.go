// Package owner does what an owner of a key does: it stores, reads and refuses, for the
// local coordinator and for those on other nodes.
//
// Rules:
//   - Local and remote writes take the same way, Write.
//   - A write is acknowledged when it is synced (rule: synced-ack).
//   - Nothing is read while the fence is up or, for a quorum, before the directory is trusted.
//   - A record older than the closed timestamp is taken only if an owner's copy vouches for it
//     (rule: refuse-closed, reread.go).
//
// It calls cluster and store. Package coord calls it.
package owner
