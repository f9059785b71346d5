// Package archiver uploads a node's data to an archive, and loads the data of a restored cluster.
//
//	Archiver    uploading the node's writes as log segments     archiver.go, collector.go, loguploader.go
//	            checking, compacting and pruning the archive    maintenance.go, housekeeping.go
//	            choosing and uploading backups                  backfill.go, loggaps.go, scan.go
//	LocalState  detecting a stale directory or a lost archive   localstate.go
//	Status      reporting which times can be restored           status.go
//	Restorer    choosing and loading a new cluster's data       restorer.go, load.go
//
// An audit lists the bucket to find out whether the node is caught up, that is, whether all its data is archived up
// to its newest log segment. A point in time can be restored if a read quorum of owners has archived it. Only
// owners that are caught up count.
//
// Rules:
//   - Archiving adds only a copy of the record to the work of a write. No code waits for the bucket while it holds
//     a lock or an engine scan.
//   - A node decides what to upload by reading the archive, so one mechanism recovers from a crash, an outage and a
//     lost object.
//
// Package archive defines the format and explains the design. Only the root package calls this package.
package archiver
