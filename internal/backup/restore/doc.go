// Package restore builds a new data directory from backups of nodes, and checks whether the backups are sufficient.
//
//	Run            merges backups into a new directory  restore.go
//	BackupSet      merges backups for a running node    copies.go
//	CheckCoverage  reports what the backups may lack    coverage.go
//	               opens a backup without changing it   source.go, overlay.go
//
// Rules:
//   - The backups are never modified.
//   - The new directory contains all of the data or none.
//
// The package works on directories that no node has open. The root package, backup, archive and archiver call it.
package restore
