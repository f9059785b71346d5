// Package launch starts nodes with real sockets and disks for the project's own tests, either in the test process
// or as child processes that can be killed and frozen. All nodes stop when the test ends. The package also builds
// programs against released versions. For simulated nodes, see package sim.
package launch
