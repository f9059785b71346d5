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
// Tree has all operations and Options all settings. Check verifies a closed directory.
//
// Records are ordered by token, the hash of the key. A memtable is therefore a hash table, and a key's position in
// a table can be computed. Every record carries its dots (write IDs, see package vclock), so any two records of a
// key can be merged. Apply may receive records in any order, any number of times, with the same result.
//
// # Writing
//
//	Put Apply Submit            logLoop                       flushLoop, compactLoop
//	----------------            -------                       ----------------------
//	copy into the buffer --->  take the whole buffer
//	wait, or continue          write it as one commit group
//	                           sync
//	                           merge it into the memtable
//	  <-- completions -------  complete
//	                           memtable full: freeze it,  ->  write one table for each slice;
//	                           start the next one with        edit the manifest; recycle the
//	                           its own WAL segment            memtable's WAL segments
//	                                                          too many tables: compact them
//
// A write is acknowledged and visible once its group is synced (SyncAlways), or once it is in the buffer
// (SyncEvery, SyncNever). After a failed write or sync of the write-ahead log (WAL), writes return ErrReadOnly until
// the disk works again, and reads continue. On a full volume, writes return ErrNoSpace, and writes that were already
// acknowledged wait in the buffer.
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
// Get searches the memtables, the record cache, and then the tables of the token's slice (token range), newest
// first. It merges what it finds, and stops at a cache hit or at a plain record that is newer than all remaining
// tables.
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
