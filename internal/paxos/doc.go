// Package paxos contains the decisions by which the owners of a key agree on its next value. The algorithm is
// CASPaxos (Rystsov 2018), with the ballot as the record's dot. The package does no I/O and reads no clock.
// BALLOTS.md in package coord explains the design.
//
// A proposer picks a timestamp as its ballot and asks the owners to promise it. Each promise comes with the owner's
// record. The proposer merges the records of a majority, builds a new record with the ballot as its dot, and sends
// it as an ordinary write. An owner stores the record as usual, and votes for it unless it holds or has promised
// something higher. A record with a majority of votes is chosen.
//
// Merging records keeps the highest dot, just as a Paxos acceptor does. Hints, anti-entropy, partition moves and
// tombstone GC therefore handle accepted values without special cases. The price is that a copy is not a vote:
// repair may copy a losing record to every owner. A read therefore needs a majority of answers that no
// unfinished ballot can undo. Such answers are called uncontested.
//
//	proposal.go    the records that a proposer sends, and whether they took effect
//	header.go      the header that Paxos stores in front of a value, and hides from clients
//	batch.go       whether the calls that share a ballot send a proposal, retry or return
//	acceptor.go    an owner's promises and votes, and whether a ballot could still undo a read
//	rejection.go   how an owner rejects a write, and whether that write was ever visible
//	write.go       how a last-writer-wins write continues after owners have rejected it
//	retryclass.go  the bits of a write's ID that say whether the write needs a majority
//	renewal.go     whether a ballot may still extend the TTL of an expired value
//	late.go        hiding a last-writer-wins write that arrived after a higher ballot read the key
//	replaced.go    keeping Paxos from restoring a value that a concurrent causal write replaced
//	message.go     the encoding of a prepare
//	checks.go      assertions, under the build tag invariants
package paxos
