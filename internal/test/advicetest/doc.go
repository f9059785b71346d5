//go:build system || invariants

// Package advicetest has no code of its own. Its tests bring simulated clusters into bad states, and follow the advice
// that kvctl would print.
//
// A table has one row for each piece of advice: how to reach the bad state, the text of the message, and the
// remedy. A message with a new remedy needs a row, or TestEveryPieceOfAdviceHasARow fails.
//
//	table_test.go      what a row is, and what must hold after its remedy
//	messages_test.go   collects the nodes' messages, and finds the machines that each names
//	members_test.go    rows: members that are away, lost or out of place
//	changes_test.go    rows: membership changes that are refused or stall
//	owners_test.go     rows: clusters with Options.Owners
//	formats_test.go    rows: clusters in the formats of earlier versions
//	founding_test.go   rows: nodes that find or form no cluster, and settings without effect
//	votes_test.go      rows: nodes that vanish in the middle of the bootstrap vote
//	network_test.go    rows: addresses and the DNS
//	arguments_test.go  rows: settings and arguments that are refused
//	machines_test.go   rows: network links, clocks and disk volumes
//	hosts_test.go      rows: resource limits, and archives in the host's directories
//	setups_test.go     rows: set-ups that work but are misconfigured
//	problems_test.go   rows: certificates, zones, slow calls, differences, and disks that are lost
//	flapping_test.go   rows: faults that keep returning
//	disk_test.go       rows: disk errors and deleted files
//	archive_test.go    rows: the backup archive
//	restore_test.go    rows: restores from the backup archive
//	copies_test.go     rows: data directories and their copies
//	series_test.go     rows: incremental backups
//	pieces_test.go     finds the pieces of advice in the source
//	world_test.go      the machines that a row runs on
//	ledger_test.go     the background writes during a test, and which were acknowledged
//
// A second test tries every combination of members that are running, down, empty or started from a stale data
// directory.
//
//	states_test.go     the combinations of member states
//	operator_test.go   a simulated operator who follows the nodes' advice
package advicetest
