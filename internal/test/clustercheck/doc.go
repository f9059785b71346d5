// Package clustercheck has the checkers that need more than a history of calls, and that only the project's own tests
// use. Package check has the others.
//
//	ConvergenceViolations  K5  after faults, a key's owners agree (I3) and no other node stores it
//	LivenessViolations     K8  calls succeed in time, limits hold, and the planned faults occurred
//	WatchViolations        K11 a watch reports only written values, never goes back, and is up to date when it says so
package clustercheck
