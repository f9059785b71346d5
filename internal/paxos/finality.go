package paxos

import "example.com/kvstore/vclock"

// A Finality tells how sure a plain write is of its place among the other writes of its key. The lowest two
// bits of its actor have it, so the dot tells what an owner does not store.
type Finality uint64

const (
	// Tentative is a write at a majority that is stamped again if too many owners hold a newer one.
	Tentative Finality = 0
	// Low is a write that may be acknowledged without a majority. The actors of causal writes are odd too.
	Low Finality = 1
	// Final is a write at a majority that is known to be above all that was acknowledged before its call.
	Final Finality = 2
)

// FinalityOf tells it of the plain write with the dot d. Of one that version 0.3.0 or an older one has
// stamped, it may say anything.
func FinalityOf(d vclock.Dot) Finality {
	if d.Actor&1 == 1 {
		return Low
	}
	return Finality(d.Actor & 2)
}
