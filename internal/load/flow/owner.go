package flow

import (
	"sync/atomic"
	"time"
)

// An Owner is what a coordinator knows about the writes that it sends to one member. The zero value is ready to use.
type Owner struct {
	// Bulk counts bulk writes and Writes all others, so that a load's failures limit only the load.
	Writes, Bulk Meter

	// admitted is the cost of the bulk writes that have passed the Gate and are not released yet. busySince is the end of their
	// last pause, and releasedAt is the time of the last release. The Gate guards all three.
	admitted              int64
	busySince, releasedAt time.Duration
	crowding              crowding // guarded by the Gate

	refusedAt atomic.Int64
}

// storedAt returns about when the owner last stored a write.
func (o *Owner) storedAt() time.Duration {
	return time.Duration(max(o.Writes.storedAt.Load(), o.Bulk.storedAt.Load()))
}

func (o *Owner) isStoring(now time.Duration) bool { return age(now, o.storedAt()) < CalmTime }

// isRateKnown reports whether the owner has stored a part of its current load. The caller holds the Gate's lock.
func (o *Owner) isRateKnown() bool { return time.Duration(o.Bulk.storedAt.Load()) > o.busySince }

func (o *Owner) hasOtherWrites(now time.Duration) bool {
	return age(now, time.Duration(o.Writes.storedAt.Load())) < sharingTime
}

// RecordRefusal records that the coordinator has refused a write because this owner was behind. It ignores an owner that has
// stored nothing since its writes began to fail, because a hung disk fills its queue without any overload.
func (o *Owner) RecordRefusal(now time.Duration) {
	failingSince := max(o.Writes.read().failingSince, o.Bulk.read().failingSince)
	if o.isStoring(now) && o.storedAt() > failingSince {
		o.refusedAt.Store(int64(now))
	}
}

// SinceRefusal returns the time since the last recorded refusal, or Forever if there was none.
func (o *Owner) SinceRefusal(now time.Duration) time.Duration {
	return age(now, time.Duration(o.refusedAt.Load()))
}
