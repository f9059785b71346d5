// Package diskhealth gives a node access to what the storage engine knows about a failing disk, which package lsm does
// not export.
package diskhealth

import "time"

// Watch makes an *lsm.Tree keep its unreadable tables until the caller gives them up. The tree calls notify, which must
// not block, whenever such a table has failed another reread. Package store declares the methods of the result, and
// package lsm sets Watch.
var Watch func(tree any, notify func()) any

// A Table is a live table that has had an I/O error, and has not been read successfully since.
type Table struct {
	Number uint64
	Name   string
	// Lo and Hi are the table's first and last token.
	Lo, Hi uint64
	// MaxStamp is the timestamp of its newest write.
	MaxStamp uint64
	// Since is the time of the first error, counted from when the tree was opened.
	Since time.Duration
	// FailingFor is the time from the first error to the latest failed reread, or 0 before the first reread.
	FailingFor time.Duration
	Err        error
}

// A Report describes the state of a tree's disks.
type Report struct {
	Unreadable []Table
	// Failure is the error that has ended all writing until the tree is reopened, or nil.
	Failure error
	// Retrying is the disk error of an operation that is being retried, or nil.
	Retrying error
	// Shortage is the error of a write that was recently refused although the volume shows free space, or nil.
	Shortage error
	// LostFile describes the log segment or manifest that was last found deleted or truncated, or is nil. LostFileAge
	// is the time since then.
	LostFile    error
	LostFileAge time.Duration
}
