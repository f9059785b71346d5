package store

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
)

// A JoinFence blocks reads and writes while a node joins an empty cluster (rule: empty-join). Such a join copies no
// data, so the cluster must stay empty until the join ends. A member raises its fence when it votes for the join,
// and keeps it raised until it learns the outcome. Lowering it earlier is unsafe: the join may have succeeded, and
// other members may already be writing to the new owners. Only one goroutine may raise and lower the fence.
//
// Invariant: if BlockRequestsIfEmpty races with a write, at least one notices the other. The write sets f.hasData
// and then reads f.raised, and BlockRequestsIfEmpty sets f.raised and then reads f.hasData.
type JoinFence struct {
	hasData, raised atomic.Bool
	waiting         atomic.Int32 // number of goroutines in AwaitUnblocked
	// lowered is closed when a join stops blocking reads and writes. A new channel is made each time they are
	// blocked.
	lowered atomic.Pointer[chan struct{}]
}

// admitWrite reports whether a write may proceed, and records that the node has data.
func (f *JoinFence) admitWrite() (allowed bool) {
	if !defences.EmptyJoinFence.On() {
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

// MarkHasData records that this node holds data. From then on, it refuses to let a new node join without copying
// data.
func (f *JoinFence) MarkHasData() { f.hasData.Store(true) }

// IsBlockingRequests reports whether reads and writes are blocked for a join.
func (f *JoinFence) IsBlockingRequests() bool { return f.raised.Load() }

// BlockRequestsIfEmpty blocks reads and writes for a join, unless this node has ever accepted data. It reports
// whether the node has data.
func (f *JoinFence) BlockRequestsIfEmpty() (hasData bool) {
	if f.hasData.Load() {
		// There is no need to block requests. This node has data, so it will vote against letting the new node join
		// without copying any.
		return true
	}
	if !f.raised.Load() {
		lowered := make(chan struct{})
		f.lowered.Store(&lowered)
		f.raised.Store(true)
	}
	return f.hasData.Load()
}

// UnblockRequests unblocks reads and writes, and wakes all goroutines in AwaitUnblocked.
func (f *JoinFence) UnblockRequests() {
	if f.raised.CompareAndSwap(true, false) {
		close(*f.lowered.Load())
	}
}

// AwaitUnblocked waits until the fence allows reads and writes.
func (f *JoinFence) AwaitUnblocked(ctx context.Context, deadline time.Time) (err error) {
	if f.IsBlockingRequests() {
		f.waiting.Add(1)
		defer f.waiting.Add(-1)
		_, err = run.Wait(ctx, deadline, *f.lowered.Load())
	}
	return err
}

// HasWaiters reports whether any goroutine is waiting for the fence to be lowered.
func (f *JoinFence) HasWaiters() bool { return f.waiting.Load() > 0 }
