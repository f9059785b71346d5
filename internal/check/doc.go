// Package check verifies a history of operations against kvstore's guarantees. It does not depend on how the
// history was produced. Each checker has an ID, which appears in Violation.Rule:
//
//	DurabilityViolations          K1  no acknowledged write is lost
//	QuorumMonotonicityViolations  K2  calls with overlapping quorums never go back to an older version (I4)
//	SessionViolations             K3  the calls of one session never go back, at any consistency level
//	LinearizabilityViolations     K4  a key with one writer behaves like a linearizable register
//	IntegrityViolations           K6  every value read was written to that key, and a version identifies
//	                                  one write
//	RejectedWriteViolations       K7  a write that was reported as not applied is never read
//	CRDTViolations                K9  counters, sets and registers reflect their mutations
//	ConditionalWriteViolations    K10 a conditional write succeeds only if its condition may have held, and
//	                                  a Touch only if there may have been a value
//
// K5, K8 and K11, which kvtest does not run, are in internal/test/clustercheck.
//
// A write is either plain (last writer wins) or causal, in which case it names the version that it replaces. A
// value with a TTL must be present until its earliest possible expiry, and absent after its latest.
//
// For a key with n operations, the checkers take O(n log n) time. In the worst case the checks of durability,
// linearizability and conditional writes take O(n²), and TTL renewals O(n³).
package check
