// Package throttle schedules a node's background work. It measures client traffic, read and write latency
// and CPU usage, and uses package pace to decide how long each job must pause. Each node has one Throttle, which
// package store owns.
//
//	throttle.go  measurement of client traffic
//	writes.go    measurement of write latency, and the records that await a sync
//	walrate.go   the rate at which background work may write to the WAL
//	jobs.go      the methods that background jobs call
//	reads.go     the queue of client reads for an overloaded disk
package throttle
