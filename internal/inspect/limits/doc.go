// Package limits notices that a node nears a limit of its memory, descriptors or disk.
//
//	Monitor  looks now and then, and logs what changes    monitor.go
//	Gauges   what is measured, and what helps             gauges.go, memory.go
//
// Rules:
//   - It only reads, and nothing decides by what it finds.
//   - Its callers get the last look, so a volume that hangs holds none of them up.
//
// Only the root package calls it.
package limits
