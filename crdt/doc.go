// Package crdt implements state-based CRDTs: counters, sets, and maps of counters, sets
// and registers. Replicas may be changed independently and merge without conflicts. The
// package has states, mutations, merging and encoding, and does no I/O.
//
// A state is a store and a context (the causal form of state-based types: Almeida,
// Shoker and Baquero, "Delta state replicated data types", 2018; without tombstones as in
// Bieniusa et al., "An optimized conflict-free replicated set", 2012). What a
// mutation leaves in the store carries its dot, and the context has seen the dots of all
// mutations that the state reflects. Of two states, what both have stays, and
// what only one has stays if the other's context has not seen its dot: else the other
// had it, and removed it.
//
//	left   {a: 3@L}     seen L to 3, R to 7     has removed b, which was added by 7@R
//	right  {b: 7@R}     seen R to 7             has not seen a
//	merged {a: 3@L}     seen L to 3, R to 7
//
// A removal thus leaves no tombstone, only the context, which grows with the number of
// actors and not of mutations. Actors that have ended are removed from contexts by
// vclock.History.Retire, and from counters by [State.TakeOver].
//
// Merge is commutative, associative and idempotent, and equal states have equal
// encodings, so replicas that have seen the same are the same, byte for byte.
//
// The caller must ensure that an actor applies its mutations of a key sequentially,
// each to a state that includes the previous one. In kvstore the coordinator of a
// causal write does so; see DESIGN.md.
package crdt
