// Package restore makes a new directory out of copies of nodes, and judges whether they are enough.
//
//	Run    joins the sources, key by key    restore.go
//	Copies the same for a running node      copies.go
//	Judge  what they hold together          coverage.go
//	       reading one without changing it  source.go, borrowed.go
//
// Rules:
//   - Sources are only read.
//   - The new directory has all of the data or none.
//
// It works on directories that no node has open. The root, backup, archive and archiver call it.
package restore
