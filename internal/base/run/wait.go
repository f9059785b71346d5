package run

import (
	"cmp"
	"context"
	"errors"
	"time"
)

// The errors with which a wait ends, besides context.Canceled.
var (
	ErrTimeout error = timeoutError{}
	ErrClosed        = errors.New("kvstore: closed")
)

type timeoutError struct{}

func (timeoutError) Error() string   { return "kvstore: deadline exceeded" }
func (timeoutError) Timeout() bool   { return true }
func (timeoutError) Is(t error) bool { return t == context.DeadlineExceeded }

// Forever is the deadline of a wait that has none.
var Forever time.Time

// Now is the time for durations and deadlines. Stamps and TTLs use Settings.Clock.
func Now() time.Time { return time.Now() }

// Since is the time that has passed since t.
func Since(t time.Time) time.Duration { return time.Since(t) }

// Earlier is the earlier of two times.
func Earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

// Ended tells why ctx is over: ErrTimeout, ErrClosed or context.Canceled. Before that
// it is nil.
func Ended(ctx context.Context) error {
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

// Wait receives from c, unless ctx ends or the deadline passes first. A value that is
// already there wins over both.
func Wait[T any](ctx context.Context, deadline time.Time, c <-chan T) (value T, err error) {
	select {
	case value = <-c:
		return value, nil
	default:
	}
	var timeout <-chan time.Time
	if !deadline.IsZero() {
		left := deadline.Sub(Now())
		if left <= 0 { // timers that are due at once crash the race detector in synctest: go.dev/issue/78156
			return value, cmp.Or(Ended(ctx), ErrTimeout)
		}
		timer := time.NewTimer(left)
		defer timer.Stop()
		timeout = timer.C
	}
	select {
	case value = <-c:
		return value, nil
	case <-ctx.Done():
		return value, Ended(ctx)
	case <-timeout:
		return value, ErrTimeout
	}
}

// Pause waits for d. It fails if ctx ends first.
func Pause(ctx context.Context, d time.Duration) error {
	if d > 0 {
		_, _ = Wait[struct{}](ctx, Now().Add(d), nil)
	}
	return Ended(ctx)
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

// Clear takes back a Set that nobody has received.
func (s Signal) Clear() {
	select {
	case <-s:
	default:
	}
}

// A Semaphore is a lock for n holders at a time, served in the order of their arrival.
type Semaphore chan struct{}

// NewSemaphore returns a semaphore with n free places.
func NewSemaphore(n int) Semaphore {
	s := make(Semaphore, n)
	for range n {
		s.Unlock()
	}
	return s
}

// Lock waits for a place.
func (s Semaphore) Lock() { <-s }

// LockBefore is Lock that gives up as Wait does.
func (s Semaphore) LockBefore(ctx context.Context, deadline time.Time) error {
	_, err := Wait(ctx, deadline, s)
	return err
}

// Unlock frees a place. It never blocks.
func (s Semaphore) Unlock() { s <- struct{}{} }
