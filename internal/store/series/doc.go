// Package series reads a backup series, the directory in which a node keeps its incremental backups:
//
//	.backups.lock              held while a backup is being made
//	.unfinished/               the backup in progress
//	.discarded-1/              a backup that is being deleted, or could not be deleted
//	000006-20260101T030000Z/   an ordinary backup, named by its number and start time
//	000007-20260102T030000Z/
//
// Rules:
//   - A backup gets and loses its numbered name by a rename, so a numbered backup always has all its files.
//   - The numbers define the order, regardless of the clock. If a directory contains backups whose numbering
//     restarted, the times decide which sequence is newer.
//   - An entry with any other name, or a backup that was opened as a node, is not part of the series.
//
// The package only reads. Package store writes the backups, and restore, backup and kvctl choose among them.
package series
