package coord

import (
	"context"
	"errors"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
)

// awaitStart is how long a read waits for an owner that promises nothing yet. A crash leaves its blanket promise about two
// seconds ahead of the time, unless its disk is slow.
const awaitStart = 3 * time.Second

// settle ends a read that has not found a firm majority by taking a ballot. That ballot goes above the stamp of
// the record that the read has seen.
func (c *Coordinator) settle(ctx context.Context, key string, level Level, read *readResult, deadline time.Time) (Found, error) {
	if level != Strong {
		level = Quorum // the read has had its answers
	}
	record := read.Record
	above := read.Dot.Stamp
	waitsForAll := read.mustBeSealed
	return readByBallot(func() *strongCall {
		call := c.newStrongCall(ctx, OpGet, key, level, deadline)
		call.reads = true
		call.above = above
		call.waitsForAll = waitsForAll
		call.final = level == Strong
		call.decide = func(f *paxos.Found, now time.Time) (decision, error) {
			switch {
			case level == Strong:
				return withoutWrite(f.Set, now, nil), nil
			case call.waitsForAll && !includes(f.Set, record): // The owner that has it has gone down since.
				return decision{}, call.failure.Because(errs.Unavailable)
			}
			return decision{}, nil
		}
		return call
	})
}

// readByBallot gives what the strong call of a read has had chosen. A read that has had its majority must not fail
// because a ballot is out of reach for a moment, so the call is made anew meanwhile.
func readByBallot(newCall func() *strongCall) (Found, error) {
	for began := run.Now(); ; {
		call := newCall()
		out, err := call.run()
		waits := isMomentary(call, err) && run.Since(began) < awaitStart
		if !waits || !hasTime(call.ctx, call.deadline) {
			return foundAt(out.chosen, out.horizon), err
		}
		_ = run.Pause(call.ctx, maxPause) // The next call judges the context.
	}
}

// isMomentary reports whether the ballot of a read has failed for a cause that soon ends. An owner answers reads a moment
// before it promises ballots again. And all readers of a key meet in its queue when the value has just expired.
func isMomentary(call *strongCall, err error) bool {
	if errors.Is(err, errQueueFull) {
		return !call.final
	}
	f, failed := err.(*Failure)
	return failed && slices.ContainsFunc(f.Replicas, func(r ReplicaError) bool { return r.Err == errs.NotReady })
}
