// Package advicetest has no code of its own. Its tests bring simulated clusters into bad states, and follow the advice
// that kvctl would print.
//
// A table has one row for each piece of advice: how to reach the bad state, the text of the message, and the
// remedy. A message with a new remedy needs a row, or TestEveryPieceOfAdviceHasARow fails.
//
//	table_test.go      what a row is, and what must hold after its remedy
//	messages_test.go   what the nodes have said, and which machines it names
//	members_test.go    rows: members that are away, lost or out of place
//	changes_test.go    rows: membership changes that are refused or stall
//	owners_test.go     rows: clusters with Options.Owners
//	versions_test.go   rows: nodes of earlier versions, and clusters in their formats
//	founding_test.go   rows: nodes that find or form no cluster, and settings without effect
//	votes_test.go      rows: nodes that vanish in the middle of the bootstrap vote
//	network_test.go    rows: addresses and the DNS
//	arguments_test.go  rows: settings and arguments that are refused
//	machines_test.go   rows: links, clocks and volumes
//	hosts_test.go      rows: limits, and archives in the host's directories
//	setups_test.go     rows: set-ups that work but are misconfigured
//	archive_test.go    rows: the archive
//	restore_test.go    rows: restores from it
//	copies_test.go     rows: directories and their copies
//	series_test.go     rows: incremental backups
//	pieces_test.go     finds the pieces of advice in the source
//	world_test.go      the machines that a row runs on
//	ledger_test.go     the writes that go on meanwhile
//
// A second test tries every combination of members that are running, down, empty or started from a stale data
// directory.
//
//	states_test.go     those states
//	operator_test.go   an operator who knows nothing, and does what the nodes say
package advicetest
