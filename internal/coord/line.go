package coord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord/keylock"
)

var errLineFull = fmt.Errorf("%w: %d calls wait for the key", errs.Overloaded, keylock.MaxWaiters)

var errShared = errors.New("no ballot that it has shared with other calls of the key was chosen")

// lines are the calls of this node that need a ballot, by key.
type lines struct {
	sync.Mutex
	byKey map[string]*line
}

// A line is the calls that need a ballot for one key, in the order of their arrival. One of them has
// the turn: it begins a round, or decides in it and hands the turn on, or has the result sent. So each
// call decides on its caller's goroutine, and any of them may leave at any time.
type line struct {
	key string

	// These are guarded by the lock of the lines.
	calls  []*strongCall
	holder *strongCall        // has the turn; nil while a phase that is shared has it
	cancel context.CancelFunc // ends that phase
	round  *round             // nil unless a ballot is promised; only the holder changes it

	// The rest belongs to the holder.
	retries
	// busy says that the key has had a ballot since the line began.
	busy bool
}

// joinLocked puts the call at the end of its key's line.
func (c *strongCall) joinLocked() error {
	l := c.lines.byKey[c.failure.Key]
	switch {
	case l == nil:
		l = &line{key: c.failure.Key, holder: c}
		c.lines.byKey[c.failure.Key] = l
	case len(l.calls) > keylock.MaxWaiters:
		return errLineFull
	}
	l.calls, c.line = append(l.calls, c), l
	return nil
}

// awaitTurn waits, in the line, until the call has the turn or a round has ended it.
func (c *strongCall) awaitTurn() (ended bool, err error) {
	for err == nil {
		c.lines.Lock()
		if c.line == nil && !c.ended {
			err = c.joinLocked()
		}
		ended = c.ended
		hasTurn := c.line != nil && c.line.holder == c
		c.lines.Unlock()
		if ended || hasTurn {
			return ended, nil
		}
		if err == nil {
			_, err = run.Wait(c.ctx, c.deadline, c.turn)
		}
	}
	c.leave()
	if c.ended { // just in time
		return true, nil
	}
	c.failure.Cause = errTurn
	if c.boarded {
		c.failure.Cause = errShared
	}
	return false, c.failure.Because(err)
}

// handOverLocked gives the turn to another call of the line.
func (l *line) handOverLocked(to *strongCall) {
	l.holder = to
	to.turn.Set()
}

// leave takes the call out of its line, if it is in it.
func (c *strongCall) leave() {
	c.lines.Lock()
	abandoned := c.leaveLocked()
	c.lines.Unlock()
	if abandoned != nil && c.life.Calls.Enter() {
		c.release(&abandoned.ballot)
		c.life.Calls.Leave()
	}
}

// leaveLocked gives the open round if nobody is left to end it.
func (c *strongCall) leaveLocked() (abandoned *round) {
	l := c.line
	if l == nil {
		return nil
	}
	r := l.round
	if r != nil && c.decided == r && c.out.wrote != nil && !c.ended {
		if r.sent || r.insists {
			c.failure.Unknown = true
		} else { // its write must not be sent after the caller has been told that it was not
			r.void = true
		}
	}
	i := slices.Index(l.calls, c)
	l.calls, c.line = slices.Delete(l.calls, i, i+1), nil
	c.proposal.Interrupt()
	if len(l.calls) > 0 {
		if l.holder == c {
			l.handOverLocked(l.calls[0])
		}
		return nil
	}
	delete(c.lines.byKey, l.key)
	if l.holder == nil { // the phase sees to its round
		l.cancel()
		return nil
	}
	return r
}

// runOutside runs a caller's function while the call has the turn. The function may be slow, hang, call
// the node for the same key, or close it. So it runs outside run.Life.Calls, and when the call's hold is
// over the call leaves the line, to join it again afterwards.
func (c *strongCall) runOutside(function func()) {
	began, left := run.Now(), make(chan struct{})
	timer := time.AfterFunc(c.hold, func() {
		c.leave()
		close(left)
	})
	c.life.Calls.Leave()
	defer func() { // also if the function panics
		c.closed = !c.life.Calls.Enter()
		if !timer.Stop() {
			<-left
		}
		c.hold = max(c.hold, 2*run.Since(began)) // it has not hung, so a second run is worth waiting for
	}()
	function()
}
