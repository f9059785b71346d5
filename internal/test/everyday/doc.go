//go:build system || invariants

// Package everyday runs the usage patterns of ordinary services on a healthy cluster, in simulated time.
// The other simulations accept a failed or slow call as long as the history is consistent. Here no call may
// fail, and each pattern has a budget for its latency, messages and disk writes.
//
// For tools/regress, the package also runs scenarios whose parameters are drawn from a seed, and reports what it
// observed. That program builds every file except everyday_test.go against the last release too, so these files use
// only names that it has.
//
//	everyday  the test, and the phases of one run
//	patterns  the table of patterns, with their loads and budgets
//	world     the cluster, the instances of the service, and the rolling deploy
//	volume    the latencies of a healthy disk, and a limit on its throughput
//	traffic   the arrival of requests
//	figures   what is measured, and its comparison with a budget
//	recipes   the workloads of docs/recipes.md
//	caches    workloads that read, or whose values expire
//	groups    workloads that list and delete key groups
//	hotkeys   workloads that contend for one key or lock
//	watches   workloads that wait for changes
//
// These files serve the comparison of releases:
//
//	observe     the test that runs the scenario of a seed
//	parameters  what a seed draws for any pattern: sizes, timeouts, levels and a disturbance
//	families    patterns whose workloads are drawn too
//	writes      puts and batches on slow, uneven or limited disks
//	sequences   one caller's random sequences of calls, and their answers
//	calls       the calls of those sequences
package everyday
