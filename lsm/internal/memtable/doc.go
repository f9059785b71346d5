// Package memtable keeps recent records in a sharded in-memory hash table, keyed by (token, key).
//
//	shard (by the top bits of mix(token)):
//	    slots   {token, ref} {token, ref} ...    open addressing, at most 60 % full
//	    chains                                   linked lists of slots, one per token range, for scans
//	    overflow                                 sorted list of the keys that found no free slot
//	    slabs   [record|record|...] [...]        256 KiB
//
// A ref is the location of a record in the slabs. A record never changes once its ref is published; a newer record
// for the key replaces the ref. So readers take no lock, and writers lock one shard.
//
// Slots and slabs hold no pointers and live outside the Go heap. They stay valid until the memtable's last user
// calls Free.
//
// A lookup probes a limited number of slots. If they are all taken, the key goes to the overflow skip list (Pugh
// 1990), so that colliding keys cost O(log n) instead of O(n).
//
// A scan sorts the records in its range. For paginated scans, the memtable caches the sorted order; see
// sortcache.go.
package memtable
