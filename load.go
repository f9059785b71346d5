package kvstore

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/inspect"
)

// This file has what package autoscale is built on.

// A Load is how busy one member is.
type Load struct {
	ID string
	// Calls a second: keys that it read or wrote for its own callers, and for other members.
	Calls float64
	// Bytes a second that it wrote to its log, sent to other members and received from them.
	Bytes float64
	// CPU is the share that its whole process used of what it may use, from 0 to 1: that is the
	// least of GOMAXPROCS, the cores that it is bound to, and its container's limit. It is −1
	// where the system does not tell, and with Options.Seed, which is for repeatable runs.
	CPU float64
	// QueueDelay is how long its latest writes waited for the log, the sync included.
	QueueDelay time.Duration
	// UsedBytes is about what its data takes, without ColdDir. FreeBytes is what is left on
	// the volume, or −1 if that does not tell.
	UsedBytes, FreeBytes int64
	// Err is why there are no figures: it is down, restarted meanwhile, or runs version 0.1.0.
	Err error
	// RoundTrip is how long it took to answer, the shorter of two times; 0 for the node itself.
	RoundTrip time.Duration
}

// Loads measures all members over the given time, which is at least 100ms, and returns them
// sorted by ID. It takes up to 4 s longer if some do not answer.
func (db *DB) Loads(ctx context.Context, over time.Duration) (loads []Load, err error) {
	if over < 100*time.Millisecond {
		return nil, errs.Invalidf("Loads is to measure over %v; use at least 100ms", over)
	}
	err = db.background(ctx, func(ctx context.Context) error {
		measured, err := db.inspect.Loads(ctx, over)
		for _, l := range measured {
			loads = append(loads, Load(l))
		}
		return err
	})
	return loads, err
}

func (db *DB) gauges() inspect.Gauges {
	c, o := &db.coord.Counts, &db.coord.Owner().Counts
	return inspect.Gauges{
		Calls: func() uint64 {
			return db.coord.Reads() + c.Puts.Load() + c.Deletes.Load() + c.Updates.Load() + c.ServedForwards.Load() + o.Writes.Load()
		},
		FreeBytes: func() (int64, error) { return db.opts.FS.Free(db.store.Dir()) },
		NoCPU:     db.opts.Seed != 0,
	}
}

// Intent gives the note that the members last agreed on by SwapIntent, as of the newest epoch
// that this node knows. A cluster has one; package autoscale needs it for itself.
func (db *DB) Intent(ctx context.Context) (intent []byte, epoch uint64, err error) {
	err = db.background(ctx, func(context.Context) (err error) {
		intent, epoch, err = db.move.Intent()
		return err
	})
	return intent, epoch, err
}

// SwapIntent has the members agree on an intent of at most 4 KiB, if epoch is still the newest:
// neither the intent nor the members have changed since. Of callers with the same epoch and
// different intents at most one gets true, so put the node's name in. One whose intent was agreed
// and replaced at once may get false. After an error it may still be agreed.
//
// It costs an epoch, which every member stores: it is for rare decisions. Without a majority of
// the members it fails with ErrTimeout, and while some run version 0.1.0 with ErrNotReady.
func (db *DB) SwapIntent(ctx context.Context, epoch uint64, intent []byte) (swapped bool, err error) {
	err = db.background(ctx, func(ctx context.Context) (err error) {
		swapped, err = db.move.SwapIntent(ctx, epoch, intent)
		return err
	})
	return swapped, err
}
