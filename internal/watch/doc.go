// Package watch follows keys: owners report what has changed, and the watching node reads it.
//
//	owner                          watching node
//	engine ─> Reporter ═ link ═> feed ─> Watcher ─> Teller ─> events
//	Owner.Page ─────── listing ─> │
//	                              └─ reads at the level, by coord
//
// Rules:
//   - Only reads change a feed, or pages on which the owners of a read agree. A report just says what to read.
//   - A feed is as of a time if enough owners have reported all that they held then, and each
//     reported key was read since, or has a state that covers the report.
//   - Links and listings hold for one epoch.
//   - Nothing is queued for a watcher.
//
// DESIGN.md has the reasons.
//
//	the owner's side                                reporter.go
//	the feeds of a node                             hub.go
//	one feed, and the keys that it holds            feed.go, reads.go, proof.go, entries.go
//	its sources                                     link.go, listing.go
//	its first listing, and how large it will be     load.go
//	a feed for one consumer                         watcher.go
//	the events made of that, in a client too        teller.go
//
// The root package, serve and client may call it.
package watch
