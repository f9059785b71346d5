package run

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

// MaxWorkers bounds the goroutines that wait, or touch the disk, for other nodes.
const MaxWorkers = 256

// Settings are the options of a node that all its parts read.
type Settings struct {
	Clock                      func() time.Time
	SystemClock                bool // Clock is Now
	Logger                     *slog.Logger
	MaxRequest, MaxClockOffset time.Duration
}

// WallAt is the time of Clock, for a caller that has read Now.
func (s *Settings) WallAt(now time.Time) time.Time {
	if s.SystemClock {
		return now
	}
	return s.Clock()
}

// A Life is a node's time from Open to Close. It ends in steps: Calls is shut, Closing
// is set, and when the last call has left Stop ends the background work.
type Life struct {
	Settings
	// Calls are those that Close lets run to their end.
	Calls *Gate
	// Closing says that requests of other nodes are refused.
	Closing atomic.Bool
	// Workers do what a connection's reader or the log's goroutine must not wait for.
	Workers *Workers

	ctx    context.Context
	cancel context.CancelCauseFunc
	loops  sync.WaitGroup
}

// errStopped is the cause of a Life's context. It is private so that no caller's
// context can have it.
var errStopped = errors.New("the node is closed")

// NewLife begins a life.
func NewLife(s Settings) *Life {
	l := &Life{Settings: s, Calls: NewGate(), Workers: NewWorkers(MaxWorkers)}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	return l
}

// Context ends with Stop.
func (l *Life) Context() context.Context { return l.ctx }

// Stopped reports whether Stop was called.
func (l *Life) Stopped() bool { return l.ctx.Err() != nil }

// Pause waits for d. It reports false if Stop came first.
func (l *Life) Pause(d time.Duration) bool { return Pause(l.ctx, d) == nil }

// Go starts a loop, which must return when Context ends.
func (l *Life) Go(loop func()) { l.loops.Go(loop) }

// Background runs a caller's long work, which Stop interrupts and then waits for.
func (l *Life) Background(ctx context.Context, work func(context.Context) error) error {
	if !l.Calls.Enter() {
		return ErrClosed
	}
	l.loops.Add(1)
	l.Calls.Leave()
	defer l.loops.Done()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.ctx, func() { cancel(errStopped) })()
	return work(ctx)
}

// Deadline is when a call that begins now must be over: at the deadline of ctx or
// after MaxRequest, whichever is sooner. It fails if ctx is over.
func (l *Life) Deadline(ctx context.Context) (time.Time, error) { return l.DeadlineAt(ctx, Now()) }

// DeadlineAt is Deadline for a caller that has read Now.
func (l *Life) DeadlineAt(ctx context.Context, now time.Time) (time.Time, error) {
	d := now.Add(l.MaxRequest)
	if t, ok := ctx.Deadline(); ok && t.Before(d) {
		d = t
	}
	return d, Ended(ctx)
}

// Stop ends Context and waits for the loops and the background work.
func (l *Life) Stop() {
	l.Closing.Store(true)
	l.cancel(errStopped)
	l.loops.Wait()
}
