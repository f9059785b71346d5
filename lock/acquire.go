package lock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/coord"
)

// MinTTL is the shortest time limit of a lock. A useful one is far longer: see Acquire.
const MinTTL = 10 * time.Millisecond

// ErrHeld is the error of Try for a lock that another holds, or that is about to pass to a waiter. That
// error also has a kvstore.ConflictError, with the lock's item.
var ErrHeld = errors.New("lock: held by another")

var errNotALock = fmt.Errorf("%w: the key has a value that never expires; use another name, or delete the key", kvstore.ErrWrongType)

// maxImmediateRetries is how often a write that may have taken the lock is repeated at once to find out.
const maxImmediateRetries = 3

// Acquire waits until it has the lock, or ctx ends. It also waits while the cluster is unavailable.
// Waiters are served in the order in which they came, and a holder that asks again waits like any other.
// They queue in keys that begin with name+".lock-queue"; one that dies delays the others by five seconds at most.
// They watch if kv is a kvstore.Watcher, and else look up to eight times a second.
//
// ttl is how long the lock stays taken after its holder has died. The holder outlasts a pause or an outage
// of a third of that, and the clocks of the nodes must agree as closely. Ten seconds or more suit most uses.
//
// ctx bounds only the wait: the lock is renewed until Release. When ctx ends, Acquire takes up to a second
// more to leave the queue and to undo a write that is on its way. If it cannot undo that, kvstore.OutcomeOf
// the error is Unknown, and the lock may stay taken for ttl, with nobody holding it.
//
// A KV that ignores conditions is kvstore.ErrInvalid. A key with a value that is no lock and never
// expires is kvstore.ErrWrongType.
func Acquire(ctx context.Context, kv kvstore.KV, name string, ttl time.Duration) (*Lock, error) {
	return AcquireWithNote(ctx, kv, name, ttl, nil)
}

// AcquireWithNote is Acquire, and stores a note in one step with the lock, such as the holder's address.
// Holder gives it to anybody who may read the lock's key. A note of more than 1 KiB is kvstore.ErrInvalid.
func AcquireWithNote(ctx context.Context, kv kvstore.KV, name string, ttl time.Duration, note []byte) (*Lock, error) {
	c, err := newContender(ctx, kv, name, ttl, note)
	if err != nil {
		return nil, err
	}
	err = c.arrival.begin(ctx, kv, name)
	defer c.arrival.end()
	if err != nil {
		return nil, c.giveUp(ctx, fmt.Errorf("%w while waiting behind other callers", err))
	}
	var lastErr error
	for attempt := c.tryLockIfNoWaiters; ; {
		l, err := attempt(ctx)
		switch {
		case err == nil:
			l.leftQueue = c.leaveInBackground(ctx)
			return l, nil
		case ctx.Err() == nil && !errors.Is(err, ErrHeld) && !kvstore.Retryable(err):
			return nil, c.giveUp(ctx, err)
		case ctx.Err() == nil:
			lastErr = err
		}
		// Any other failure leaves the caller a newcomer, which must not overtake the waiters.
		if errors.Is(err, ErrHeld) || c.mayHoldLock {
			attempt = c.tryLock
		}
		if err := c.awaitNextAttempt(ctx, err); err != nil {
			if lastErr != nil {
				err = fmt.Errorf("%w while waiting: %v", err, lastErr)
			}
			return nil, c.giveUp(ctx, err)
		}
	}
}

// Try is Acquire, but does not wait. If another has the lock or waits for it, the error is ErrHeld.
func Try(ctx context.Context, kv kvstore.KV, name string, ttl time.Duration) (*Lock, error) {
	return TryWithNote(ctx, kv, name, ttl, nil)
}

// TryWithNote is AcquireWithNote, but does not wait, as Try does not.
func TryWithNote(ctx context.Context, kv kvstore.KV, name string, ttl time.Duration, note []byte) (*Lock, error) {
	c, err := newContender(ctx, kv, name, ttl, note)
	if err != nil {
		return nil, err
	}
	l, err := c.tryLockIfNoWaiters(ctx)
	if err == errHasWaiters {
		err = c.readHeldError(ctx)
	}
	if err != nil {
		return nil, c.giveUp(ctx, err)
	}
	return l, nil
}

// A contender is one call of Acquire or Try.
type contender struct {
	*lockKey
	queuePosition
	began   time.Time
	arrival arrival

	predecessor   predecessor
	orderFailures int // how often in a row the waiter could not find out whether its segment is next

	pauses              int  // how often it has paused, which makes the next pause longer
	retriedWithoutPause bool // it has once tried again without a pause, although no watch had shown the lock's end
	conditionsChecked   bool // the KV keeps conditions
	mayHoldLock         bool // a write has taken the lock, or may have
	writeInFlight       bool // a write was cancelled on its way to a node, which may begin it until its deadline
}

func newContender(ctx context.Context, kv kvstore.KV, name string, ttl time.Duration, note []byte) (*contender, error) {
	if err := checkArguments(ctx, kv, name); err != nil {
		return nil, err
	}
	switch {
	case ttl < MinTTL:
		return nil, errs.Invalidf("the TTL of a lock is %v; use at least %v, and better some seconds", ttl, MinTTL)
	case len(note) > maxNoteBytes:
		return nil, errs.Invalidf("the note of a lock has %d bytes; use at most %d, and keep the rest in a key of its own", len(note), maxNoteBytes)
	}
	k := newLockKey(kv, name, ttl, note)
	return &contender{lockKey: k, queuePosition: newQueuePosition(k), began: run.Now()}, nil
}

// checkArguments checks what every call about a lock has.
func checkArguments(ctx context.Context, kv kvstore.KV, name string) error {
	switch {
	case ctx == nil || kv == nil:
		return errs.Invalidf("a lock needs a context and a KV")
	case name == "":
		return errs.Invalidf("a lock needs a name")
	}
	return nil
}

// errHasWaiters is ErrHeld for a contender that has found waiters, and has not looked at the lock itself.
var errHasWaiters error = heldError{kvstore.ErrConflict}

// tryLockIfNoWaiters is a claim's first attempt. It leaves the lock to those who wait for it, since a
// holder that asks again would else always be quicker than they.
func (c *contender) tryLockIfNoWaiters(ctx context.Context) (*Lock, error) {
	if err := c.checkReady(ctx); err != nil {
		return nil, err
	}
	c.findEndOfLine(ctx)
	if c.queue.ahead > 0 || c.queue.full {
		return nil, errHasWaiters
	}
	return c.tryLock(ctx)
}

// readHeldError gives errHasWaiters with the lock's item, which callers of Try may expect.
func (c *contender) readHeldError(ctx context.Context) error {
	it, err := c.kv.Get(ctx, c.name, kvstore.Strong)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}
	return heldError{&kvstore.ConflictError{Item: it, Refused: true}}
}

// tryLock tries to get the lock now. A write that may have taken it is followed by another, which either
// takes it or finds the first. Only a write that was answered in good time counts, since the time limit
// runs from when it was sent.
func (c *contender) tryLock(ctx context.Context) (*Lock, error) {
	var condition kvstore.PutOption = kvstore.IfAbsent
	for attempt := 0; ; attempt++ {
		sent := readClocks()
		version, err := c.writeLock(ctx, condition)
		found, refused := conflictingItem(err)
		switch {
		case err == nil && sent.age() < c.ttl/2:
			return newHeldLock(ctx, c.lockKey, version, sent), nil
		case err == nil:
			c.mayHoldLock, condition = true, kvstore.IfUnchanged(version)
			err = fmt.Errorf("%w: a write took %v, too long for a TTL of %v", kvstore.ErrTimeout, sent.age(), c.ttl)
		case refused && c.isOwnWrite(found):
			c.mayHoldLock, condition = true, kvstore.IfUnchanged(found.Version)
			err = fmt.Errorf("%w: the answers to its writes were lost", kvstore.ErrTimeout)
		case refused && !found.Found(): // its own write has expired
			condition = kvstore.IfAbsent
		case refused && found.Expires.IsZero():
			return nil, errNotALock
		case refused:
			return nil, heldError{err}
		case kvstore.OutcomeOf(err) == kvstore.NotApplied:
			return nil, err
		}
		if attempt == maxImmediateRetries || ctx.Err() != nil {
			return nil, err
		}
	}
}

// checkReady fails if ctx has ended, or the KV is not known to keep conditions.
func (c *contender) checkReady(ctx context.Context) error {
	err := run.ContextErr(ctx)
	if err == nil && !c.conditionsChecked {
		err = c.checkConditions(ctx)
		c.conditionsChecked = err == nil
	}
	return err
}

// writeLock is one attempt to take the lock.
func (c *contender) writeLock(ctx context.Context, condition kvstore.PutOption) (kvstore.Version, error) {
	if err := c.checkReady(ctx); err != nil {
		return kvstore.Version{}, err
	}
	version, err := c.put(ctx, 0, condition)
	if kvstore.OutcomeOf(err) == kvstore.Unknown {
		c.mayHoldLock = true
		c.writeInFlight = ctx.Err() == context.Canceled && !c.reachedNode(err)
	}
	return version, err
}

// reachedNode reports whether a write that has failed with err is known to have been begun by a node.
func (c *contender) reachedNode(err error) bool {
	if _, embedded := bridge.Observed(c.kv).(*kvstore.DB); embedded {
		return true
	}
	// Any other wrapper may hide a node or a client. Only a node's error says how many owners were needed.
	failed, ok := errors.AsType[*kvstore.QuorumError](err)
	return ok && failed.Required > 0
}

// giveUp undoes what may have been written, and gives the error of the call with its outcome.
func (c *contender) giveUp(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	mayStayLocked := false
	if c.mayHoldLock {
		// A delete of nothing is a write too, and leaves no chance to one that only a minority has. It does not
		// stop one that has yet to begin.
		_, removeErr := c.deleteIfOwned(ctx, kvstore.IfAbsent)
		mayStayLocked = removeErr != nil || c.writeInFlight
	}
	c.leave(ctx)
	subject := "lock " + kvstore.QuoteKey(c.name)
	if mayStayLocked {
		subject += fmt.Sprintf(" may stay taken for %v", c.ttl)
	}
	return acquireError{subject, coord.Abort{Err: err, Unknown: mayStayLocked}}
}

// A acquireError is the error of a claim. Its outcome is that of the whole claim, not of its last write.
type acquireError struct {
	subject string
	outcome coord.Abort
}

func (e acquireError) Error() string { return e.subject + ": " + e.outcome.Err.Error() }
func (e acquireError) Unwrap() error { return e.outcome }

// A heldError is ErrHeld with the conflict that has shown it.
type heldError struct{ conflict error }

func (heldError) Error() string     { return "held by another" }
func (e heldError) Unwrap() []error { return []error{ErrHeld, e.conflict} }
