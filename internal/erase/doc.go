// Package erase implements DB.Compact, which removes deleted, overwritten and expired values from the files of all
// members. One node takes all members through these stages. A stage begins when all have finished the previous one.
//
//  1. Begin. Each member issues a timestamp. The highest is the cutoff, and is above every finished write.
//  2. Synchronize. Each member waits until tombstone GC has passed the cutoff. All owners then have every delete,
//     refuse late copies of the old values, and may purge what has expired.
//  3. Clean siblings. A live record may hold dead data in a sibling, which no compaction drops. Each owner replaces
//     such records with an ordinary write at consistency level All that leaves the key's value unchanged.
//  4. Deliver hints. Each member waits until its earlier hints are gone.
//  5. Rewrite. Each member replaces its write-ahead log and its tables.
//
// The package adds no replication rule, and purges nothing that a normal compaction could not. It keeps its state in
// memory, so a restart of an owner fails the call. A standby that joins or restarts meanwhile catches up before stage 4
// or 5, and one that leaves is dropped.
//
//	drive.go      the node that leads all members through the stages
//	member.go     the requests that start and poll a stage, and how a member answers them
//	stages.go     what a member does in each stage
//	result.go     which copies of the data remain
//	siblings.go   removing deleted and expired data from the siblings of live keys
//
// This package calls coord, repair, cluster and store. The root package calls it.
package erase
