// Package throttle is the scheduler of a node's background work. It watches callers, their writes to the log and
// the cores, and tells each job how long to rest, as package pace decides. Package store has the one Throttle of
// a node.
//
//	what callers do, and how long their writes take  throttle.go
//	what the jobs ask                                jobs.go
//	callers' reads that wait for a swamped disk      reads.go
package throttle
