// Package store is the only door to a node's own copy of the data, and knows what that
// copy has promised, proven and lost.
//
//	Open, Close       the engine and all that is loaded from it     store.go
//	Take              a record comes in                             write.go
//	Read              a record goes out                             read.go, record.go
//	Place             the epoch in force, and what is owned         place.go, fence.go
//	Horizons          closed timestamps and GC watermarks           horizons.go
//	Sums              what was logged above the horizons            sums.go
//	Ballots           what outlasts a restart of the Paxos acceptor ballots.go
//	Damage            what may be missing here                      damage.go, oldercopy.go
//	Moves             partitions that come and go                   moves.go
//	                  checks of horizons and moves, across nodes    horizons_checks.go, moves_checks.go
//	Entry             hints that wait for other owners              outbox.go
//	Self, Keys        who the node is, and its own state            identity.go, keys.go
//	Claim             directories that make way for new ones        rejoin.go
//	Checkpoint        copies, and what one says of itself           backup.go, backup_series.go
//	Idle, Loading     engines that a restore reads and fills        restore.go
//	Tap, Hold         what an archive sees, and may lack            archive.go
//	(checks)          answers against what was stored, in tests     checks.go
//	Clock             stamps that never run backwards               package clock
//	Throttle          how fast background work may go               package throttle
//
// Three stamps of a partition recur everywhere. At or below its closed timestamp this node
// takes no new write. Its horizon is the GC watermark: all owners are proven to hold the same up to it,
// so tombstones below it may go. A blanket promise is one ballot that counts as promised for all its keys,
// in the place of Paxos promises that this node may have forgotten.
//
// Rules:
//   - Nothing else writes to the engine, and every user record enters it through Take.
//     Only Idle, Loading and Moves.Ingest, which fill what has no horizon, write tables directly.
//   - Take checks a record and hands it to the log inside a barrier (run.Passage). Whoever
//     changes an epoch, a closed timestamp or a horizon drains the barrier and then syncs. So all
//     that was accepted under the old state is durable before the new one is told.
//   - Memory may be ahead of the disk only where that refuses more.
//   - Under a lazy SyncPolicy, "synced" means for user records "in the log's buffer".
//
// It knows no other node and sends nothing. All other packages of the node may call it.
package store
