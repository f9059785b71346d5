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

// ballotRetryTimeout is how long a read retries a Paxos ballot that owners cannot promise yet. After a crash, an
// owner promises nothing for about two seconds, or longer with a slow disk.
const ballotRetryTimeout = 3 * time.Second

// finishReadWithPaxos completes a read that found a possibly uncommitted record. It runs a round of Paxos and
// returns the committed record.
func (c *Coordinator) finishReadWithPaxos(
	ctx context.Context, key string, level Level, read *readResult, deadline time.Time,
) (GetResult, error) {
	if level != Strong {
		// The read has already heard from as many owners as its consistency level requires. The Paxos round only
		// commits the result, and a majority is enough for that.
		level = Quorum
	}
	record := read.Record
	above := read.Dot.Stamp
	waitsForAll := read.repairRefused
	return runPaxosRead(func() *strongCall {
		call := c.newStrongCall(ctx, OpGet, key, level, deadline)
		call.readOnly = true
		call.above = above
		call.waitsForAll = waitsForAll
		call.absenceIsFinal = level == Strong
		call.decide = func(f *paxos.PrepareResult, now time.Time) (strongCallIntent, error) {
			switch {
			case level == Strong:
				return decideToWriteNoValue(f.Set, now, nil), nil
			case call.waitsForAll && !siblingsSubsumeRecord(f.Set, record):
				// The Paxos prepare did not find the record that the read saw, so the owner that holds it must have
				// gone down.
				return strongCallIntent{}, call.failure.ErrorWithCause(errs.Unavailable)
			}
			return strongCallIntent{}, nil
		}
		return call
	})
}

// runPaxosRead runs the call that newCall creates and returns the chosen record. It retries transient errors, so
// that a read which has reached a majority does not fail needlessly.
func runPaxosRead(newCall func() *strongCall) (GetResult, error) {
	for began := time.Now(); ; {
		call := newCall()
		// Reads do not carry their place. Those of a watch or a batch free more than they hold, which only loosens the limit.
		call.place = call.coord.life.CallLimit
		out, err := call.run()
		waits := isTransientBallotError(call, err) && time.Since(began) < ballotRetryTimeout
		if !waits || !hasTimeLeft(call.ctx, call.deadline) {
			return copySiblingsAsGetResult(out.chosen, out.horizon), err
		}
		_ = run.Pause(call.ctx, maxBackoff) // If the context has ended, the next attempt reports that.
	}
}

// isTransientBallotError reports whether a read should retry after its Paxos ballot failed with err. Two kinds of
// failure are short-lived:
//   - An owner has just restarted. It already answers reads, but still refuses ballots.
//   - The key's queue is full, as happens when many readers try to delete the same expired value.
func isTransientBallotError(call *strongCall, err error) bool {
	if errors.Is(err, errQueueFull) {
		return !call.absenceIsFinal
	}
	f, failed := err.(*QuorumFailure)
	return failed && slices.ContainsFunc(f.Replicas, func(r ReplicaError) bool { return r.Err == errs.NotReady })
}
