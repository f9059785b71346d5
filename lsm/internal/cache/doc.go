// Package cache is the engine's record cache. It uses S3-FIFO eviction (Yang et al., "FIFO Queues are All You Need
// for Cache Eviction", SOSP 2023), with capacity measured in bytes instead of objects.
//
//	shard (by the top bits of mix(token)):
//	    index     word word word ...             open addressing; a word is tag 30 | uses 2 | ref 32
//	    small     [record|record|..] [..] ->     new records; a tenth of the segments, plus any unused ones
//	    main      [record|record|..] [..] ->     records that were used again
//	    ghosts    fingerprints of records evicted from small
//
// Each queue is a FIFO of fixed-size memory segments. Records are appended to the newest segment and evicted a
// whole segment at a time from the oldest. A record evicted from the small queue moves to the main queue if it was
// read, and otherwise leaves a fingerprint in the ghost table. A record in the main queue is requeued once for each
// read, up to three times. A new record whose fingerprint is in the ghost table goes straight to the main queue.
// Nothing is evicted until all segments are in use. Until then the small queue grows freely, after reusing the
// space of removed records.
//
// The index, ghost table and segments live outside the Go heap. Records are copied in and out under the shard's
// lock.
//
// # Consistency
//
// The cache relies on its caller to maintain the following invariant.
//
// Invariant: a cached record is the merge of all visible versions of its key, except for those that are in a
// memtable and have not reached Update yet.
//
// A reader can therefore merge a cached record with the memtables of its version and skip the tables. The invariant
// needs all four of these rules:
//
//   - write-through: every visible write is passed to Update after it is in the memtable and before that memtable
//     can be flushed.
//   - fill-generation: Fill takes a FillTicket obtained before the reader acquired its version. Fill drops the
//     record if Update has since been called for a token that shares its generation counter.
//   - forget: any change to the tables other than flushing and merging records (purging, ingesting, dropping a
//     range, quarantining a table) calls SuspendFills, evicts the affected tokens, makes the change visible,
//     and then calls ResumeFills. Fills that overlap with the change are dropped.
//   - positive: the cache never records that a key is absent, because a new key can enter the tree by any path.
package cache
