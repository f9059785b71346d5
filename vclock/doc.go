// Package vclock determines which of two writes is newer, or whether they are concurrent. It defines the
// timestamps, dots, histories and sibling sets that replicas use to merge the versions of a key. It does no I/O,
// starts no goroutines, and reads only the clock that the caller provides.
//
// # Stamps and dots
//
// A stamp is a 64-bit timestamp from a hybrid logical clock (see [Clock]). The high bits are Unix milliseconds, and
// the low bits are a counter.
//
//	 63                                  16 15            0
//	+--------------------------------------+---------------+
//	|          Unix milliseconds           |    counter    |
//	+--------------------------------------+---------------+
//
// A dot (n, a) identifies the single write to which actor a gave timestamp n. Dots are totally ordered by
// timestamp, then by actor.
//
// # Histories and sets
//
// A history H is a version vector V and a floor h, and stands for all dots at or
// below either:
//
//	(n, a) ∈ H   ⇔   n ≤ V[a]  or  (n, a) ≤ h
//
// A set is a pair (S, H) of the live siblings S and the history H of all writes ever seen, so S ⊆ H. A write that
// is in H but not in S has been superseded. Merging (joining) two sets of a key keeps the siblings that are in
// both, and the siblings of each that the other has not seen:
//
//	(S, H) ⊔ (T, G)  =  ( (S ∩ T) ∪ (S ∖ G) ∪ (T ∖ H),  H ∪ G )
//
// H ∪ G is the pointwise maximum of the vectors, with the greater floor. Entries of V at or below the floor are
// redundant and are removed (the normal form). The merge is commutative, associative and idempotent, so replicas
// may exchange sets in any order, any number of times, and end with equal sets. The encoding is canonical, so their
// bytes are equal too.
//
// The two kinds of write are two ways to make a set:
//
//	plain   d         ( {d}, V = ∅, h = d )           see [Plain]
//	causal  d after G ( {d} ∪ (S ∖ G), H ∪ G ∪ V[a]=n )  see [Set.Write]
//
// A plain write counts as having seen all smaller dots, which gives last-writer-wins semantics without a read
// before the write. A causal write supersedes only what the writing client had seen; other values remain as
// siblings. The same merge handles both kinds. An entry V[a] = n includes all earlier dots of a. Therefore a causal
// write must be applied on its coordinator before it is sent anywhere, and an actor that may have lost its own
// writes must be replaced.
//
// V grows with the actors that write a key. Once all replicas are known to have every
// write up to some dot, the entries at or below it can be replaced by a floor: see
// [History.Retire].
//
// A [Version] records what one client has seen: the history that it read, and possibly the dot of its own last
// write. [Set.Replace] takes a version and returns the next.
//
// # Why the floor is a dot and not a stamp
//
// Two nodes may issue the same timestamp. If the floor were a timestamp, the plain writes (5, a) and (5, b) would
// each claim to have seen the other. The merge would keep neither, losing two acknowledged values. A tie-breaking
// rule fixes that pair, but is no longer associative once a causal write is involved. With a dot as the floor, (5,
// a) < (5, b) and there is no tie.
//
// # Sources
//
// Kulkarni, Demirbas, Madappa, Avva and Leone, "Logical Physical Clocks and
// Consistent Snapshots in Globally Distributed Databases" (2014), for the clock.
// Preguiça, Baquero, Almeida, Fonte and Gonçalves, "Dotted Version Vectors"
// (2010), and Almeida, Baquero, Gonçalves, Preguiça and Fonte, "Scalable and
// Accurate Causality Tracking for Eventually Consistent Stores" (2014), for combining dots with a vector. This
// package adds the floor, and uses timestamps instead of per-key counters.
package vclock
