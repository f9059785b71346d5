// Package launch is how the project's own tests start real nodes, with real sockets and disks: in
// the test's process, or as processes that can be killed and frozen. All of them end with the test.
// It also has the source of released versions, for their nodes. Package sim simulates nodes.
package launch
