// Package sim extends kvtest with helpers for the project's own simulation tests: seed counts, random clients,
// waits in virtual time, inspection of replicas, and the search for deliberately seeded bugs. For real nodes, see
// package launch.
//
// Tests whose names start with TestSim run in their own CI step, and the step race skips them. A plain "go test" skips
// the long ones and most seeds. With the -kvtest.seeds flag they all run.
package sim
