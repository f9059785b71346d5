// Package crdt implements state-based CRDTs: counters, sets, and maps of counters, sets
// and registers. Replicas may be changed independently and merge without conflicts. The
// package has states, mutations, merging and encoding, and does no I/O.
//
// A state consists of a store and a causal context (Almeida, Shoker and Baquero, "Delta state replicated data
// types", 2018; without tombstones as in Bieniusa et al., "An optimized conflict-free replicated set", 2012). Each
// item in the store carries the dot, or unique ID, of the mutation that created it. The context contains the dots
// of all mutations that the state reflects.
//
// A merge keeps the items that both states have. If one state lacks an item but has the item's dot in its context,
// that state has removed the item, and the merge drops it. All other items are kept. In this example, 3@L is the
// dot of actor L's mutation at time 3, and the middle column is the context:
//
//	left   {a: 3@L}     seen L to 3, R to 7     has removed b, which was added by 7@R
//	right  {b: 7@R}     seen R to 7             has not seen a
//	merged {a: 3@L}     seen L to 3, R to 7
//
// A removal thus leaves no tombstone, only the context, which grows with the number of
// actors and not of mutations. Actors that have ended are removed from contexts by
// vclock.History.Retire, and from counters by [State.TakeOver].
//
// Merge is commutative, associative and idempotent, and equal states have equal encodings. Replicas that have seen
// the same mutations are therefore identical, byte for byte.
//
// The caller must ensure that an actor applies its mutations of a key sequentially,
// each to a state that includes the previous one. In kvstore the coordinator of a
// causal write does so; see DESIGN.md.
package crdt
