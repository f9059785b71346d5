//go:build system || invariants

// Package soak runs three nodes with default options and an archive for hours of real time, each in its own
// process. The call rate and the amount of live data are constant, so anything that still grows in the second half
// of the run is a leak.
//
// The run needs Linux, and is skipped without the flag -soak. "make soak" runs it.
//
//	soak      the test, which starts the nodes and takes the samples
//	node      the process of one node, and what it measures of itself
//	load      the counters, locks and watches of a node, and the checks of their answers
//	sessions  the session workload, which writes most of the data, and its checks
//	levels    a run's table of samples, and the check that nothing keeps growing
package soak
