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
// DESIGN.md has the reasons. The owner's side is reporter.go and index.go. hub.go has the feeds
// of a node; feed.go, reads.go and proof.go one of them; link.go and listing.go their sources;
// load.go has the first listing, and forecast.go foresees a feed's size. entries.go, sequence.go and
// deadlines.go hold the keys.
// watcher.go gives a feed to one consumer, and teller.go makes events of that, in a client too.
//
// The root package, serve and client may call it.
package watch
