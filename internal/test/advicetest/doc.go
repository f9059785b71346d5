// Package advicetest has no code of its own. Its tests bring simulated clusters into bad states, and follow the advice
// that kvctl would print.
//
// One table has a row for each piece of advice: how its state comes about, the words of the message, and the remedy.
// A message with a new remedy needs a row, or TestEveryPieceOfAdviceHasARow fails.
//
//	table_test.go     what a row is, and what must hold after its remedy
//	messages_test.go  what the nodes have said, and which machines it names
//	members_test.go   rows: members that are away, lost or out of place
//	machines_test.go  rows: links, clocks and volumes
//	owners_test.go    rows: clusters with Options.Owners
//	founding_test.go  rows: nodes that find or form no cluster, and settings without effect
//	archive_test.go   rows: the archive
//	restore_test.go   rows: restores from it
//	copies_test.go    rows: directories and their copies
//	pieces_test.go    finds the pieces of advice in the source
//	unstaged_test.go  the pieces that have no row, and why
//	world_test.go     the machines that a row plays on
//	ledger_test.go    the writes that go on meanwhile
//
// The other test takes every combination of members that run, are down, are empty or are old copies.
//
//	states_test.go    those states
//	operator_test.go  an operator who knows nothing, and does what the nodes say
package advicetest
