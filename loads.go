package kvstore

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/inspect"
)

// A Load describes how busy one member is.
type Load struct {
	ID string
	// Calls is the number of keys read or written per second, for local callers and for other members.
	Calls float64
	// Bytes is the number of bytes per second written to the write-ahead log or exchanged with other members.
	Bytes float64
	// CPU is the process's CPU utilization, from 0 to 1, relative to the smallest of GOMAXPROCS, its CPU affinity
	// and its container's limit. It is −1 if the system does not report it or if Options.Seed is set.
	CPU float64
	// QueueDelay is how long recent writes waited for the write-ahead log, including the sync.
	QueueDelay time.Duration
	// UsedBytes is the approximate size of the member's data, excluding ColdDir. FreeBytes is the free space on its
	// volume, or −1 if unknown.
	UsedBytes, FreeBytes int64
	// Err is set if the member could not be measured because it is down or has restarted meanwhile.
	Err error
	// RoundTrip is the member's response time. DB.Loads queries each member twice and keeps the shorter time. It is
	// 0 for the local node.
	RoundTrip time.Duration
}

// Loads measures the load of all members for the given duration, which must be at least 100 ms. The results are
// sorted by member ID. Loads takes up to 4 s longer if some members do not respond.
func (db *DB) Loads(ctx context.Context, over time.Duration) (loads []Load, err error) {
	if over < 100*time.Millisecond {
		return nil, errs.Invalidf("the interval for measuring loads is %v; use at least 100ms", over)
	}
	err = db.runUntilClose(ctx, func(ctx context.Context) error {
		measured, err := db.inspect.MeasureLoads(ctx, over)
		for _, l := range measured {
			loads = append(loads, Load(l))
		}
		return err
	})
	return loads, err
}

// countCoordinatedKeys returns how many keys this node has read or written for its own callers.
func (db *DB) countCoordinatedKeys() uint64 {
	c := &db.coord.Counts
	return db.coord.ReadCount() + c.Puts.Load() + c.Deletes.Load() + c.Updates.Load()
}

func (db *DB) newLoadGauges() inspect.MetricSources {
	c := &db.coord.Counts
	o := &db.coord.Owner().Counts
	return inspect.MetricSources{
		Calls: func() uint64 {
			return db.countCoordinatedKeys() + c.ServedForwards.Load() + o.Writes.Load()
		},
		FreeBytes: func() (int64, error) { return db.opts.FS.Free(db.store.Dir()) },
		HotKeys:   db.calls.HotKeys,
		SlowLog:   &db.calls.SlowLog,
		Failures:  &db.calls.Failures,
		SlowShare: &db.calls.SlowShare,
		NoCPU:     db.opts.Seed != 0,
	}
}
