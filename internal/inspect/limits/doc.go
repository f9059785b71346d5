// Package limits detects when a node is running out of memory, file descriptors or disk space.
//
//	Monitor       polls periodically and logs changes           monitor.go
//	ResourceMeter the measurements, with advice for operators   gauges.go, memory.go
//
// Rules:
//   - The package only observes. The node's behavior never depends on its results.
//   - Callers get the result of the last poll, so a hung volume does not block them.
//
// Only the root package imports it.
package limits
