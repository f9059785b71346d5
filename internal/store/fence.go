package store

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
)

// A JoinFence stops reads and writes while the cluster agrees an epoch that presumes there
// is no data: a member that has promised does not know whether the others already write
// in the next epoch (rule: empty-join). One goroutine raises and lowers it.
//
// Invariant: either Raise sees data, or every later admit sees the fence raised. Both
// write their own flag before they read the other's.
type JoinFence struct {
	hasData, raised atomic.Bool
	waiting         atomic.Int32 // calls of Await
	// lowered is closed when the fence that is up, or was last, is lowered.
	lowered atomic.Pointer[chan struct{}]
}

// admitWrite notes that this node accepts data, and reports whether it may.
func (f *JoinFence) admitWrite() bool {
	if !defences.JoinFence {
		return true
	}
	if f.raised.Load() {
		return false
	}
	if !f.hasData.Load() {
		f.hasData.Store(true)
	}
	return !f.raised.Load()
}

// HasData notes that this node holds data, so that it promises no join.
func (f *JoinFence) HasData() { f.hasData.Store(true) }

// Raised reports whether the fence is up.
func (f *JoinFence) Raised() bool { return f.raised.Load() }

// Raise raises the fence, unless this node ever accepted data, which it reports.
func (f *JoinFence) Raise() (hasData bool) {
	if f.hasData.Load() { // That never changes back, so the writers need not be disturbed.
		return true
	}
	if !f.raised.Load() {
		lowered := make(chan struct{})
		f.lowered.Store(&lowered)
		f.raised.Store(true)
	}
	return f.hasData.Load()
}

// Lower lowers the fence, and wakes those who wait for that.
func (f *JoinFence) Lower() {
	if f.raised.CompareAndSwap(true, false) {
		close(*f.lowered.Load())
	}
}

// Await waits until the fence is down.
func (f *JoinFence) Await(ctx context.Context, deadline time.Time) (err error) {
	if f.Raised() {
		f.waiting.Add(1)
		defer f.waiting.Add(-1)
		_, err = run.Wait(ctx, deadline, *f.lowered.Load())
	}
	return err
}

// Awaited reports whether somebody waits for the fence to be lowered.
func (f *JoinFence) Awaited() bool { return f.waiting.Load() > 0 }
