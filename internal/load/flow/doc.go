// Package flow keeps a coordinator from sending its owners more writes than they can store. It counts bytes and failed writes,
// and draws no conclusion from how long a successful write takes:
//   - Once most writes to an owner fail, its Meter sets a limit. A write is refused if too few of its owners can take it.
//   - A bulk write waits at a Gate until it fits into the buffers of the owners that its level needs.
//
// At an owner, a ReplyPacer slows bulk writes down to the pace of its flushes.
//
// The package does no I/O. Its times are durations since the coordinator started, and zero stands for an event that has not
// happened. The decisions are the pure functions in rules.go, and docs/internals/pacing.md gives their reasons.
package flow
