// Package lsm is an embeddable storage engine: a log-structured merge tree over
// hashed keys whose values merge.
//
//	t, err := lsm.Open(dir, nil)
//	err = t.Put([]byte("k"), []byte("v")) // durable on return
//	value, ok, err := t.Get([]byte("k"))
//	for r, err := range t.Scan(0, math.MaxUint64) { ... } // everything, tombstones too
//	err = t.Checkpoint("copy")            // a copy that opens as a tree of its own
//	err = t.Close()
//
// Tree has all calls, Options all settings; Check verifies a directory that is not
// open.
//
// Two ideas shape it. There are only point operations, so everything is ordered
// by token, the hash of the key: a memtable is a hash table, and a place in a
// table is computed. And every record carries its dots, so that two records of a
// key join (package vclock): Apply may get records in any order, any number of
// times, and the tree ends up the same.
//
// # Writing
//
//	Put Apply Submit            logLoop                       flushLoop, compactLoop
//	----------------            -------                       ----------------------
//	copy into the buffer --->  take the buffer whole
//	wait, or go on             write it as one group
//	                           sync
//	                           join it into the memtable
//	  <-- completions -------  complete
//	                           memtable full: seal it,    ->  sealed memtable to a table for
//	                           begin the next one with        each slice; one edit of the
//	                           a log segment of its own       manifest; recycle its segments
//	                                                          too many tables: merge them
//
// A lone writer that finds logLoop asleep commits its own group, which saves two
// context switches.
//
// A write is acknowledged and visible when its group is synced (SyncAlways), or
// when it is in the buffer (SyncEvery, SyncNever). The first failed write or
// sync of the log is final: later writes give ErrReadOnly, reads go on. On a
// full volume writes give ErrNoSpace until there is room; what SyncEvery and
// SyncNever had accepted by then waits in the buffer.
//
// The package does not recover from panics, whether from a broken invariant or a
// callback in Options. A background panic ends the process like a kill. A caller that
// recovers from one should exit too, since Close may block forever.
//
// Everything is bounded: the buffer, the memtables, the tables of a slice. When
// compaction falls behind flushes wait, then the log, then writers.
//
// # Reading
//
//	Get:  active memtable -> sealed memtables -> record cache, which ends it ->
//	      tables of the token's slice, highest max dot first; a plain record above
//	      the rest's max dot ends it, whatever else is found is joined
//
// Records read from tables enter a write-through S3-FIFO cache outside the Go heap.
// cached.go states its invariant.
//
// If all tables fit into half of the machine's memory, the first read in each region of
// a table triggers readahead of that region, so the page cache warms up at sequential
// speed.
//
// Readers take no lock except a read lock on one cache shard. They hold a version, a
// snapshot of the list of memtables and tables, whose files stay until it is released.
//
// FORMAT.md specifies the files. DESIGN.md has the reasons behind the design and a map
// of the source files.
package lsm
