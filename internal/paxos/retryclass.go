package paxos

import "example.com/kvstore/vclock"

// A WriteRetryClass says whether a last-writer-wins write needs a majority, and whether it may be retried with a new
// timestamp. It is encoded in the lowest two bits of the dot's actor, so owners need not store it separately.
type WriteRetryClass uint64

const (
	// Tentative marks a write that needs a majority. It is retried with a new timestamp if too many owners hold a
	// newer write.
	Tentative WriteRetryClass = 0
	// LowLevel marks a write at a consistency level below a majority, such as One. RetryClassOfWrite also returns
	// LowLevel for causal writes.
	LowLevel WriteRetryClass = 1
	// Final marks a majority write that needs no retry with a higher timestamp. Its timestamp already exceeds that
	// of every write acknowledged before its call began.
	Final WriteRetryClass = 2
)

// RetryClassOfWrite returns the class of the given last-writer-wins write. The result is arbitrary for writes by version
// 0.3.0 or older.
func RetryClassOfWrite(writeID vclock.Dot) WriteRetryClass {
	if writeID.Actor&1 == 1 {
		return LowLevel
	}
	return WriteRetryClass(writeID.Actor & 2)
}

// MayBeCausalWrite reports whether writeID, which may be zero, could belong to a causal write. Such an ID looks like
// that of a last-writer-wins write below a majority.
func MayBeCausalWrite(writeID vclock.Dot) bool {
	return !writeID.Strong() && RetryClassOfWrite(writeID) == LowLevel
}
