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
// repair may copy a losing record to every owner. A read therefore needs a majority of uncontested answers, which
// no open ballot can undo.
//
//	proposal.go    the records that a proposer sends, and whether they took effect
//	header.go      the header of a strong value, and how callers see the value
//	batch.go       the states of a ballot, and its next step after its calls have decided
//	acceptor.go    an owner's promises and votes, and whether its answer is contested
//	rejection.go   how an owner rejects a write, and whether that write was ever visible
//	write.go       the states of a plain write, and what it does when it meets a ballot
//	retryclass.go  what the dot of a plain write reveals about its consistency level
//	renewal.go     whether a ballot may still renew an expired value
//	late.go        plain writes that arrived too late for a ballot's causal record
//	replaced.go    no-ops of values that a concurrent causal write has replaced
//	message.go     the encoding of a prepare
//	checks.go      assertions, under the build tag invariants
package paxos
