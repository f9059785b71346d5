// Package check decides whether a history of operations keeps what kvstore
// promises. It knows nothing of how the history came about.
//
//	Durability      K1  no acknowledged write is lost
//	Dominance       K2  reads and writes at levels that intersect never go back (I4)
//	Sessions        K3  the calls of one session never go back, at any level
//	Linearizability K4  a key with one writer is a register
//	Convergence     K5  after faults owners hold the same (I3), and nobody else anything
//	Integrity       K6  what is read was written, to this key, and a version names
//	                    one write
//	Outcomes        K7  what a call said to be not applied is never seen
//	Liveness        K8  calls succeed in time, bounds hold, and the faults did happen
//	Merged          K9  counters, sets and registers have what was done to them
//	Conditions      K10 a write with a condition succeeds only if that may have held, and
//	                    a Touch only if there may have been a value
//	Watched         K11 a watch tells only what was written, never goes back, and has caught
//	                    up when it says so
//
// Writes are plain, or causal: then they say which version they replace. A value with
// a TTL must be there until its earliest possible end, and gone after its latest. The
// checkers cost n log n of the operations of one key; Durability, Linearizability and
// Conditions, in the worst case, their square, and renewals their cube.
package check
