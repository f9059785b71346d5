// Package restore builds a new data directory from backups of nodes, and checks whether the backups are sufficient.
//
//	Run            merges the sources, key by key       restore.go
//	BackupSet      does the same for a running node     copies.go
//	CheckCoverage  reports what the sources contain     coverage.go
//	               read-only access to a source         source.go, overlay.go
//
// Rules:
//   - Sources are only read.
//   - The new directory contains all of the data or none.
//
// The package works on directories that no node has open. The root package, backup, archive and archiver call it.
package restore
