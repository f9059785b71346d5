package run

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// A wait fails with one of these errors or with context.Canceled.
var (
	ErrTimeout error = timeoutError{}
	ErrClosed        = errors.New("kvstore: closed")
)

type timeoutError struct{}

func (timeoutError) Error() string   { return "kvstore: deadline exceeded" }
func (timeoutError) Timeout() bool   { return true }
func (timeoutError) Is(t error) bool { return t == context.DeadlineExceeded }

// Forever is the zero time. As a deadline it means no deadline.
var Forever time.Time

// Earlier returns the earlier of two times.
func Earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

// TranslateContextErr returns nil if ctx is not done. Otherwise it returns ErrTimeout, ErrClosed or context.Canceled,
// depending on the cause.
func TranslateContextErr(ctx context.Context) error {
	err := ctx.Err()
	switch {
	case err == nil:
	case errors.Is(err, context.DeadlineExceeded):
		return ErrTimeout
	case context.Cause(ctx) == errStopped:
		return ErrClosed
	}
	return err
}

// Wait receives from c, or fails if ctx ends or the deadline passes first. If a value is already available, Wait
// always returns it.
func Wait[T any](ctx context.Context, deadline time.Time, c <-chan T) (value T, err error) {
	select {
	case value = <-c:
		return value, nil
	default:
	}
	var timeout <-chan time.Time
	if !deadline.IsZero() {
		left := time.Until(deadline)
		if left <= 0 {
			// Avoid a timer that is already due, which crashes the race detector under synctest (go.dev/issue/78156).
			return value, cmp.Or(TranslateContextErr(ctx), ErrTimeout)
		}
		timer := time.NewTimer(left)
		defer timer.Stop()
		timeout = timer.C
	}
	select {
	case value = <-c:
		return value, nil
	case <-ctx.Done():
		return value, TranslateContextErr(ctx)
	case <-timeout:
		return value, ErrTimeout
	}
}

// Pause waits for d. It fails if ctx ends first.
func Pause(ctx context.Context, d time.Duration) error {
	if d > 0 {
		_, _ = Wait[struct{}](ctx, time.Now().Add(d), nil)
	}
	return TranslateContextErr(ctx)
}

// A Signal wakes one goroutine, now or when it next waits.
type Signal chan struct{}

// NewSignal returns a signal that is not set.
func NewSignal() Signal { return make(Signal, 1) }

// Set sets the signal. It never blocks.
func (s Signal) Set() {
	select {
	case s <- struct{}{}:
	default:
	}
}

// Clear discards a pending signal, if there is one.
func (s Signal) Clear() {
	select {
	case <-s:
	default:
	}
}

// A Semaphore is a lock for n holders at a time, served in the order of their arrival.
type Semaphore chan struct{}

// NewSemaphore returns a semaphore with n free slots.
func NewSemaphore(n int) Semaphore {
	s := make(Semaphore, n)
	for range n {
		s.Unlock()
	}
	return s
}

// Lock blocks until it acquires a slot.
func (s Semaphore) Lock() { <-s }

// LockWithDeadline is like Lock, but fails if ctx ends or the deadline passes first.
func (s Semaphore) LockWithDeadline(ctx context.Context, deadline time.Time) error {
	_, err := Wait(ctx, deadline, s)
	return err
}

// Unlock releases a slot. It never blocks.
func (s Semaphore) Unlock() { s <- struct{}{} }

// A TimerlessContext reports a deadline, but has no timer that cancels it. That is enough for a node's single-key
// reads and writes and for its scans, because the coordinator enforces their deadline.
type TimerlessContext struct {
	context.Context
	Until time.Time // must not be after the deadline of Context
}

// Deadline returns c.Until.
func (c *TimerlessContext) Deadline() (time.Time, bool) { return c.Until, true }
