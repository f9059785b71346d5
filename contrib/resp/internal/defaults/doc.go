// Package defaults tests that every documented guarantee holds with default options, through every API. It contains
// only tests. It lives in this module because the store must not depend on the Redis server.
//
// TestSimDefaults picks a few random calls from a table and has several callers make them on one key. Porcupine
// then checks the history against one sequential model.
//
// The table:
//
//	table_test.go        the row type and the complete table
//	table_go_test.go     the rows of DB and client
//	table_above_test.go  the rows of typed and lock, which are built on DB and client
//	table_http_test.go   the rows of gateway
//	table_redis_test.go  the rows of the Redis protocol
//	surface_test.go      checks that every public call has a row
//
// The simulation:
//
//	defaults_test.go  the test, and the run of one seed
//	world_test.go     the randomized cluster configuration
//	pairs_test.go     chooses the calls that share a key, and tracks the pairs covered
//	round_test.go     one key, its callers and its history
//	caller_test.go    a simulated caller and the versions that it remembers
//	faults_test.go    fault injection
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
//	value_test.go        what a key can hold
//	rules_test.go        how Go and HTTP calls change a value
//	rules_redis_test.go  how Redis commands change a value
//	model_test.go        the sequential model, which adds time, versions and siblings
//	excuses_test.go      the anomalies that the manual allows
//	judge_test.go        prepares a history, and minimizes it if it fails
//	search_test.go       runs Porcupine, and keeps its search narrow
//	planted_test.go      histories that the checker must reject or accept
package defaults
