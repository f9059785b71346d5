//go:build system || invariants

// Package liveness checks that a cluster serves while one fault lasts, and that it recovers once the fault has passed.
// The storms only check that no data is wrong, and that the cluster settles after all their faults have ended.
//
// A cell of the table is a fault, the nodes that it strikes, and its duration. Each cell runs in simulated time, with
// default options and more data than memory. It must obey these rules:
//
//   - With one sick node of three, 15 s after the fault began at most 1% of the calls fail or take over 900 ms,
//     through a client and at each node that says it is ready.
//   - The same holds at a node whose disk accepts no writes, although that node must say that it is not ready.
//   - Within a minute after the fault has passed, all calls are served again without a restart, and every
//     acknowledged write is readable. Only a failure of the write-ahead log may need a restart.
//   - After a restart of all nodes, every acknowledged write is still readable.
//
// The files are:
//
//	faults   the list of faults, and those of clocks
//	disks    the faults of disks
//	links    the faults of links
//	cell     the phases of one cell, and its rules
//	traffic  the arrival of calls, and their results
//	calls    the calls of an embedded node or a client
//	ledger   what each key may hold
//
// These are not test files, because the module of the Redis server uses them too.
package liveness
