//go:build system || invariants

// Package defaults tests that every documented guarantee holds with default options, through every API. It contains
// only tests. It lives in this module because the store must not depend on the Redis server.
//
// TestSimDefaults picks a few random calls from a table and has several callers make them on one key. Porcupine
// then checks the history against one sequential model.
//
// The table:
//
//	table_test.go        the table of calls, in which each row describes one API call
//	table_go_test.go     the rows for kvstore.DB and package client
//	table_above_test.go  the rows for packages typed and lock, which are built on DB and client
//	table_http_test.go   the rows for the HTTP gateway
//	table_redis_test.go  the rows for Redis commands
//	surface_test.go      checks that every public call has a row
//
// The simulation:
//
//	defaults_test.go  TestSimDefaults, and the simulation of one random seed
//	world_test.go     the randomized cluster configuration
//	pairs_test.go     chooses the calls that share a key, and tracks which pairs of calls were tested
//	round_test.go     runs several callers on one key, and records the history of their calls
//	caller_test.go    a simulated caller and the versions that it remembers
//	faults_test.go    fault injection
//	lost_test.go      a round of causal writes around a ballot that loses
//	host_test.go      a node's servers, and the connections to them
//	op_test.go        one recorded call and its arguments
//
// The API drivers:
//
//	way_go_test.go     records the results of Go calls
//	way_parts_test.go  records the calls that a lock or DeleteAll makes
//	way_http_test.go   makes HTTP requests, and records their results
//	way_redis_test.go  sends Redis commands, and records their replies
//
// The checker:
//
//	value_test.go        the model of the values that a key can hold
//	rules_test.go        how Go and HTTP calls change a value
//	rules_redis_test.go  how Redis commands change a value
//	model_test.go        the sequential model, which adds time, versions and siblings
//	excuses_test.go      the anomalies that the manual allows
//	preview_test.go      reads that see the later of two causal writes without the earlier
//	judge_test.go        prepares a history, and minimizes it if it fails
//	search_test.go       runs Porcupine, and prunes its search for a valid order of the calls
//	planted_test.go      histories that the checker must reject or accept
package defaults
