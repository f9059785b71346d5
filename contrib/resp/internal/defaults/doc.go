// Package defaults tests that default options keep every promise, through every way in. It has only tests, and lies in
// this module because the store must not depend on the Redis server.
//
// TestSimDefaults draws a few calls from one table, has several callers make them on one key, and lets Porcupine judge
// the history by one sequential model.
//
// The table:
//
//	table_test.go        what a row is, and the whole table
//	table_go_test.go     the rows of DB and client
//	table_above_test.go  the rows of typed and lock, which stand above those two
//	table_http_test.go   the rows of gateway
//	table_redis_test.go  the rows of the Redis protocol
//	surface_test.go      finds the product's calls, and wants each in the table
//
// The simulation:
//
//	defaults_test.go  the test, and the course of one seed
//	world_test.go     what a seed draws for its cluster
//	pairs_test.go     which calls share a key, and which have met
//	round_test.go     one key, its callers and its history
//	caller_test.go    who makes the calls, and the versions that it remembers
//	faults_test.go    what befalls the nodes
//	host_test.go      a node's servers, and the connections to them
//	op_test.go        one call as it was made, and its arguments
//
// The ways in:
//
//	way_go_test.go     notes the results of Go's calls
//	way_parts_test.go  notes the calls that a lock or DeleteAll makes
//	way_http_test.go   makes HTTP requests, and notes their results
//	way_redis_test.go  sends Redis commands, and notes their replies
//
// The judge:
//
//	value_test.go        what a key can hold
//	rules_test.go        what the calls of Go and HTTP make of a value
//	rules_redis_test.go  what Redis commands make of it
//	model_test.go        the sequential model, which adds time, versions and siblings
//	excuses_test.go      all that the manual does not promise
//	judge_test.go        prepares a history, and shortens one that fails
//	search_test.go       runs Porcupine, and keeps its search narrow
//	planted_test.go      histories that the judge must refuse, or accept
package defaults
