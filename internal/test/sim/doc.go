// Package sim is how the project's own tests simulate nodes. It adds to kvtest what they have in
// common: the number of seeds, crowds of callers, waits in virtual time, a look at what the
// replicas hold, and the search for seeded bugs. Package launch starts real nodes.
//
// Tests named TestSim have a step of CI to themselves, and -short leaves them out. A plain
// "go test" leaves out the long ones, and most seeds. With the flag -seeds they all run.
package sim
