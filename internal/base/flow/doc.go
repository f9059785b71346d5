// Package flow keeps a coordinator from sending its owners more writes than they can store. A Meter measures what an owner
// has yet to answer, and how fast it answers. The pure functions in rules.go turn a Reading of a meter into two limits:
//   - During an overload, a write is refused if too few of its owners can take it.
//   - A bulk write waits at a Gate until it fits into the window of each owner.
//
// At an owner, a ReplyPacer slows bulk writes down to the pace of its flushes.
//
// The package does no I/O. The times of meters and gates are durations since the coordinator started.
// docs/internals/pacing.md gives the reasons for the rules.
package flow
