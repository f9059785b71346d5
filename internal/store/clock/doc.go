// Package clock issues a node's stamps. They never run backwards, not even over a restart, and
// follow the time that most members share (rules: clock-ceiling, clock-bound).
//
// Package store opens the one Clock of a node, and keeps its ceiling on disk.
package clock
