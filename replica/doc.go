// Package replica defines the messages between a coordinator and the replicas of a key, and the quorum logic that
// evaluates the replies.
//
// The package does no I/O, never blocks and reads no clock. The caller passes each reply to a [Write] or a [Read],
// which reports whether the quorum is met, what the result is, and which replicas need repair. Fan-out, deadlines
// and storage are left to the caller.
//
//	coordinator                          replica
//	  Request       ───────────────────▶   merges the record into its WAL,
//	                                       answers after the sync
//	  Write.Ack / Superseded / Fail  ◀──   Reply
//	  Write.Verdict: pending, done, raise timestamp, impossible
//
// The verdict [RaiseTimestamp] tells the coordinator to retry the write with a higher timestamp.
//
// A causal write takes two steps. Any node forwards it to an owner, which stores it and then sends the resulting
// record to the other owners. A node whose clock is wrong also uses a ForwardRequest, to have another member
// coordinate each of its calls.
//
//	any node                  owner, coordinating             other owners
//	  ForwardRequest ───────▶   reads, merges, syncs
//	                            Request (OpCausal) ──────────▶   merge, sync
//	                            Reply: what they hold      ◀──
//	  ForwardReply    ◀──────
//
// The quorum rules come from Gifford, "Weighted Voting for Replicated Data" (SOSP 1979). Read repair follows
// Attiya, Bar-Noy and Dolev, "Sharing Memory Robustly in Message-Passing Systems" (JACM 1995).
package replica
