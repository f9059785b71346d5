package paxos

import "example.com/kvstore/vclock"

// A RetryClass says whether a plain write needs a majority, and whether it may be retried with a new timestamp. It
// is encoded in the lowest two bits of the dot's actor, so owners need not store it separately.
type RetryClass uint64

const (
	// Tentative is a write at a majority that is retried with a new timestamp if too many owners hold a newer one.
	Tentative RetryClass = 0
	// LowLevel is a write that may be acknowledged without a majority. The actors of causal writes also have this
	// bit set.
	LowLevel RetryClass = 1
	// Final is a write at a majority that is known to be newer than every write acknowledged before its call began.
	Final RetryClass = 2
)

// RetryClassOf returns the class of the plain write d. The result is arbitrary for writes by version 0.3.0 or
// older.
func RetryClassOf(d vclock.Dot) RetryClass {
	if d.Actor&1 == 1 {
		return LowLevel
	}
	return RetryClass(d.Actor & 2)
}
