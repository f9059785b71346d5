package lsm

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/lsm/internal/base"
)

// After a failed sync, the kernel may have dropped a file's dirty pages. A failed WAL segment or manifest is
// therefore never written again. It counts as lost, and the fileGuard saves its data from memory (see lostfiles.go):
//
//  1. It writes a new manifest, which undoes any failed edit. Until then, the tree creates and removes no table or segment.
//  2. It starts a new segment behind the last durable commit group, which undoes any failed group, and flushes.
//  3. It lets writes resume, after a delay if the disk has failed recently.
//
// These steps involve no new write, so repeating them on a broken disk causes no unknown outcome.

// A disk may pass those steps and still fail the next write. If it fails within stableAfter of resuming, the tree
// refuses writes for minResumeDelay. That delay doubles with each such failure, up to maxResumeDelay.
const (
	minResumeDelay = 10 * time.Second
	maxResumeDelay = 90 * time.Second
	stableAfter    = 10 * time.Minute
)

// A resumeState tracks a tree from a failure of its WAL or manifest until writes resume.
type resumeState struct {
	// failure is set from the failure until the manifest is written again.
	failure atomic.Pointer[diskFaultError]
	// refusal takes over from failure, until writes resume.
	refusal atomic.Pointer[diskFaultError]

	// The remaining fields are guarded by fileGuard.lock. Times are counted from Open.
	delay    time.Duration
	resumeAt time.Duration
	stableAt time.Duration // a failure before this time increases the delay
}

// err returns the error for writers, or nil if they need not wait.
func (s *resumeState) err() *diskFaultError {
	// Load in this order, since refusal is set before failure is cleared.
	return cmp.Or(s.failure.Load(), s.refusal.Load())
}

// noteManifestRestored ends the given failure, unless another has followed it. Writes stay refused.
func (s *resumeState) noteManifestRestored(failure *diskFaultError, now time.Duration) {
	if s.refusal.Load() == nil {
		if now < s.stableAt && defences.FirstFailureFinalResumeDelay.On() {
			s.delay = min(max(2*s.delay, minResumeDelay), maxResumeDelay)
		} else {
			s.delay = 0
		}
		s.resumeAt = now + s.delay
	}
	refusal := failure
	if s.delay > 0 {
		refusal = &diskFaultError{fmt.Errorf("%w; the disk has failed repeatedly, so writes pause for at least %v", failure.cause, s.delay)}
	}
	s.refusal.Store(refusal)
	s.failure.CompareAndSwap(failure, nil)
}

// distrust has writes refused until the data of the WAL and the manifest is saved again. It returns the error for
// writers.
func (g *fileGuard) distrust(cause error) error {
	t := g.t
	failure := &diskFaultError{base.Unwritable(permanentError{cause})}
	g.resume.failure.Store(failure)
	// A closing tree makes no more checks, and a directory cannot be replaced by a new one.
	if t.closing.Load() || errors.Is(cause, base.ErrDirSync) {
		return t.fail(cause)
	}
	t.faults.record(t.o.Logger, "write of the log or the manifest", cause)
	t.queue.Signal()
	return failure
}

// resumeIfDue lets writes resume, unless they must still be delayed. The caller holds g.lock, and has found all data
// on disk.
func (g *fileGuard) resumeIfDue() {
	t := g.t
	s := &g.resume
	refusal := s.refusal.Load()
	if refusal == nil || s.failure.Load() != nil {
		return
	}
	now := t.timeSinceOpen()
	if now < s.resumeAt {
		t.faults.record(t.o.Logger, "write of the log or the manifest", refusal.cause)
		return
	}
	s.stableAt = now + stableAfter
	s.refusal.Store(nil)
	t.o.Logger.Info("lsm: writes resume with a new log and manifest")
	t.queue.Signal()
}

// dropFailedLog gives up the WAL's current segment, and returns the error for writers. Only the committing goroutine
// calls it.
func dropFailedLog(t *Tree) error {
	err := t.files.distrust(t.log.Err())
	m := t.active.Load()
	if t.o.Sync.async && t.log.Segment() != 0 && defences.FirstFailureFinalFlushUnsynced.On() {
		t.unsynced = m
	}
	m.earlierLogBytes += t.log.CurrentSegmentBytes()
	t.log.DropFailedSegment()
	return err
}

// flushUnsyncedWrites flushes the acknowledged writes that a failed segment has not synced. They may still be readable
// there, but the next segment cuts them off. If it began first, a killed process would lose them.
func flushUnsyncedWrites(t *Tree) error {
	m := t.unsynced
	if m == nil || t.closing.Load() {
		return nil
	}
	if err := t.files.pathError(); err != nil {
		return newDiskFaultError(err)
	}
	if m == t.active.Load() {
		m.keepsLog = true
		m.flushAwaited.Store(true)
		switchMemtable(t, m.firstSegment, false)
	}
	if err := t.waitForFlush(1); err != nil {
		return err
	}
	t.unsynced = nil
	return nil
}
