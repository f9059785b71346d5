// Package watch implements watches. Owners report which keys have changed, and the watching node reads those keys.
//
// The data flows as follows:
//
//	owner                          watching node
//	engine ─> reporter ═ link ═> watchCache ─> Watcher ─> StateDiffer ─> events
//	Owner.ScanPage ──── scan ───> │
//	                              └─ quorum reads, through coord
//
// A watch cache holds the keys that match a filter. A link is a long poll on which an owner reports changed keys. A
// scan of one owner's data is also called a listing.
//
// Rules:
//   - A watch cache is updated only by reads, or by scan pages on which a read quorum agrees. A report only says
//     which key to read.
//   - A watch cache is current as of time T if two conditions hold. First, a read quorum of owners has reported
//     every write that they had stored by T. Second, each reported key has been read since T, or its cache entry
//     already reflects the reported writes.
//   - An epoch that changes the owners invalidates links and scans.
//   - No events are queued for a watcher.
//
// DESIGN.md explains the reasons.
//
//	how an owner reports changed keys                      reporter.go
//	managing all watch caches of a node                    hub.go
//	one cache and its keys                                 feed.go, reads.go, entries.go
//	proving that a cache is current                        proof.go
//	learning of changes from owners                        link.go, listing.go
//	filling a new cache, and predicting its size           load.go
//	one consumer's position in a cache's change log        watcher.go
//	turning key states into events (clients do this too)   differ.go
//
// The root package, serve and client may call this package.
package watch
