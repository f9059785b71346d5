// Package activity records a node's recent calls for the reports of hot keys and slow calls.
//
//	the busiest keys and groups              hotkeys.go
//	slow and failed calls                    slowlog.go
//	the number of recent failures            failures.go
//	the share of calls that are too slow     slowshare.go
//	scans that span several requests         scans.go
//	what calls have waited for               waits.go
//	names of keys, and who may see them      name.go
//
// Rules:
//   - Memory is fixed, and below 1 MB in total, whatever the size and number of the keys.
//   - A fast, successful call allocates nothing, and no lock is common to all calls.
//   - Sampling depends only on the order and times of the calls, so a simulation can be replayed.
package activity
