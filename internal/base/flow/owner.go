package flow

import (
	"sync/atomic"
	"time"
)

// An Owner is what a coordinator knows about the writes that it sends to one member. The zero value is ready to use.
type Owner struct {
	// Writes measures all writes except bulk writes, so that a load does not use up the limit of other callers.
	Writes Meter

	bulk      bulkState // guarded by the Gate
	refusedAt atomic.Int64
}

// RecordRefusal records that the coordinator has refused a write because this owner was behind.
func (o *Owner) RecordRefusal(now time.Duration) { o.refusedAt.Store(int64(now)) }

// SinceRefusal returns the time since RecordRefusal, or Never.
func (o *Owner) SinceRefusal(now time.Duration) time.Duration { return age(now, o.refusedAt.Load()) }
