// Package series knows the directory in which a node keeps its incremental backups:
//
//	.backups.lock              held while one is made
//	.unfinished/               the one that is being made
//	.discarded-1/              one that is being deleted, or cannot be
//	000006-20260101T030000Z/   a plain backup: its number, and when it began
//	000007-20260102T030000Z/
//
// Rules:
//   - A backup gets and loses its name by a rename, so one that has a name has all its files.
//   - The numbers give the order, whatever the clock did. Where an archive has backups whose numbers
//     began again, the times say which numbering is the later one.
//   - What has another name, or was opened as a node, is not of the series.
//
// It only reads. Package store writes the backups; restore, backup and kvctl choose among them.
package series
