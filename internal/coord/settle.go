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

// ballotRetryTimeout is how long a read waits for an owner that promises nothing yet. A crash leaves its blanket promise about two
// seconds ahead of the time, unless its disk is slow.
const ballotRetryTimeout = 3 * time.Second

// resolveReadWithBallot ends a read that has not found a firm majority by taking a ballot. That ballot goes above the stamp of
// the record that the read has seen.
func (c *Coordinator) resolveReadWithBallot(ctx context.Context, key string, level Level, read *readResult, deadline time.Time) (Found, error) {
	if level != Strong {
		level = Quorum // the read has had its answers
	}
	record := read.Record
	above := read.Dot.Stamp
	waitsForAll := read.repairRefused
	return readByBallot(func() *strongCall {
		call := c.newStrongCall(ctx, OpGet, key, level, deadline)
		call.readOnly = true
		call.above = above
		call.waitsForAll = waitsForAll
		call.absenceIsFinal = level == Strong
		call.decide = func(f *paxos.Found, now time.Time) (callDecision, error) {
			switch {
			case level == Strong:
				return decideWithoutWrite(f.Set, now, nil), nil
			case call.waitsForAll && !includesRecord(f.Set, record): // The owner that has it has gone down since.
				return callDecision{}, call.failure.Because(errs.Unavailable)
			}
			return callDecision{}, nil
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
		waits := isTransientBallotError(call, err) && run.Since(began) < ballotRetryTimeout
		if !waits || !hasTime(call.ctx, call.deadline) {
			return foundFromSet(out.chosen, out.horizon), err
		}
		_ = run.Pause(call.ctx, maxBackoff) // The next call judges the context.
	}
}

// isTransientBallotError reports whether the ballot of a read has failed for a cause that soon ends. An owner answers reads a moment
// before it promises ballots again. And all readers of a key meet in its queue when the value has just expired.
func isTransientBallotError(call *strongCall, err error) bool {
	if errors.Is(err, errQueueFull) {
		return !call.absenceIsFinal
	}
	f, failed := err.(*Failure)
	return failed && slices.ContainsFunc(f.Replicas, func(r ReplicaError) bool { return r.Err == errs.NotReady })
}
