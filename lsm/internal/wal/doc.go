// Package wal implements the write-ahead log. Writers append to a buffer, and a single log goroutine writes the
// buffer to a chain of segment files.
//
//	writers -Append-> Buffer -TakeGroup-> Writer: one write, one sync --> segment
//	                    (two halves, swapped whole)      |
//	                                                 completions
//
// The unit on disk is the group, which holds everything that was in the buffer when the log goroutine took it
// (group commit). A group is atomic. Its header records its position in the chain (salt, sequence number, end of
// the previous group) and the last group known to be durable when it was written. That leads to two rules:
//
//   - An invalid group that no later group records as durable was torn by a crash. The log ends before it.
//   - An invalid group that a later group records as durable was acknowledged and then corrupted. Replay fails; it
//     never skips a group.
//
// Segments are recycled by renaming old files. Their blocks are already allocated and written, so a sync need not
// write metadata. Each use of a file has a random salt, which its groups repeat. Therefore neither old contents nor
// a value crafted to look like a group can pass verification.
//
// See lsm/FORMAT.md for the encoding.
package wal
