// Package archiver is a node's part in an archive: it writes to one, and loads a restored cluster's data.
//
//	Archiver    what the node logs, on its way to tails      archiver.go, collector.go, tails.go
//	            audits, folds and pruning                    maintenance.go
//	            bases and patches: which, and how            backfill.go, bridges.go, scan.go
//	LocalState  whether directory and archive still match    localstate.go
//	Status      until when the members have archived         status.go
//	Restorer    what a new cluster begins with, and loading  restorer.go, load.go
//
// Rules:
//   - A write only copies its record. Nothing waits for the bucket while it holds a lock or a scan of the engine.
//   - A node decides what to upload by reading the archive, so one mechanism makes up for a crash, an outage and a lost object.
//
// Package archive has the format and the reasons. Only the root package calls this one.
package archiver
