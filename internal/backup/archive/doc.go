// Package archive defines the archive format and implements every operation on an archive that does not need a
// node.
//
//	Bucket, DirBucket        bucket requests and their retries    bucket.go, link.go, dir.go, order.go
//	Name, Upload             object names and headers             name.go, upload.go, origin.go
//	Keys                     encryption and checksums             seal.go, utf16.go
//	RecordBuffer, Writer     encoding and uploading records       record.go, writer.go
//	Catalog                  listing uploads and finding damage   catalog.go, history.go, check.go
//	                         which times can be restored          coverage.go, interval.go, chain.go, spans.go
//	PointInTimeView, Reader  reading the keys as of one time      view.go, plan.go, reader.go, pages.go, merge.go
//	                         reading a damaged archive            salvage.go, lost.go
//	BackupStatus             whether a new base backup is due     backupstatus.go
//	LogGap                   finding gaps in a node's log         loggap.go
//	                         combining log segments into one      compact.go
//	Pruner                   deleting expired uploads             prune.go, retention.go, orphans.go
//	                         assertions for test builds           invariants.go
//
// An archive consists of uploads: base backups, log segments, incremental backups and placements, which record the
// owners of all partitions. Each upload is stored as zero or more part objects followed by one head object.
//
// Rules:
//   - Objects never change. An upload exists as soon as its head object exists.
//   - Readers, uploaders and pruning all use the same coverage, which coverage.go computes.
//   - Times are Unix milliseconds, measured by the clock that timestamps writes.
//
// DESIGN.md explains the design, and FORMAT.md specifies the encoding. Packages archiver and backup call this
// package.
package archive
