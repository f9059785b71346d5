// Package paxos has the decisions by which the owners of a key agree on its next value: CASPaxos
// (Rystsov 2018) in which the ballot is the record's dot. It does no I/O and reads no clock.
// BALLOTS.md in package coord has the reasons.
//
// A proposer takes a stamp as its ballot and asks the owners to promise it. With the promises of a
// majority come their records. It makes a new record of the join of these, with the ballot as its
// dot, and sends that as an ordinary write. An owner stores it as always, and votes for it if it
// holds and has promised nothing higher. A majority of votes chooses it.
//
// A join keeps the highest dot, as an acceptor does. So hints, exchanges, moves and purging carry
// accepted values without knowing of them. The price is that a copy is not a vote: repair may bring
// a record that has lost to every owner. A read therefore needs a majority of firm answers.
//
//	batch.go     the states of a ballot, and how it goes on when its calls have decided
//	write.go     the states of a plain write, and what it does when it meets a ballot
//	finality.go  what the dot of a plain write tells of its level
//	objection.go what an owner says against a write, and whether that write was used before
//	acceptor.go  an owner's promises, its votes, and whether its answer is firm
//	renewal.go   whether a ballot may still renew a value that has expired
//	proposal.go  the records that a proposer sends, and what has become of those that it has sent
//	late.go      plain writes that have come too late for the causal record of a ballot
//	replaced.go  seals of values that a causal write has replaced without meeting them
//	header.go    what a strong record has in front of its value, and how callers see it
//	message.go   a prepare on the wire
//	checks.go    what an owner remembers, against what has happened, under the tag invariants
package paxos
