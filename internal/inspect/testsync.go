package inspect

import (
	"context"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
)

// A disk that hangs shows no symptom while nobody writes. A test sync finds it. Only a health check or a requested status
// starts one, so a cluster that nobody watches stays idle.

const (
	// testSyncKey is the system key that is deleted to force a sync. It never has a value.
	testSyncKey = "node/probe"
	// syncTrustTime is how long a completed sync spares the disk a test for the status.
	syncTrustTime = 15 * time.Second
	// testSyncWait is how long the status waits for a test sync. Only waiting tells a slow disk from one that hangs,
	// because an idle disk's last syncs say little about its next one.
	testSyncWait = time.Second
	// testSyncSlack is how many syncs of the usual duration a test may take before it is overdue.
	testSyncSlack = 4
	// syncsPerUpdate is how many consecutive syncs an Update may need within MaxRequest.
	syncsPerUpdate = 10
)

// A testSync is one synced write to the write-ahead log.
type testSync struct {
	began time.Time
	// followsSlowTest is set if the previous test found the disk slow.
	followsSlowTest bool

	done chan struct{} // closed when err is set
	err  error
}

// A syncTracker knows when the write-ahead log last synced. It allows one test at a time, so that a hung disk blocks only one
// goroutine.
type syncTracker struct {
	sync.Mutex
	running *testSync // nil unless a test is in progress
	// syncs is the engine's number of syncs, and syncedAt is when that was first seen or a test ended.
	syncs    uint64
	syncedAt time.Time
	// wasSlow is set if the last test found the disk slow. Only another test clears it, because the number of syncs
	// does not tell how long they took.
	wasSlow bool
}

// TestSync makes a synced write, or waits for the test in progress. It blocks for as long as the disk hangs.
func (in *Inspector) TestSync() error {
	in.syncs.Lock()
	t := in.syncs.running
	if t != nil {
		in.syncs.Unlock()
		<-t.done
		return t.err
	}
	t = in.syncs.newTestLocked()
	in.syncs.running = t
	in.syncs.Unlock()
	in.runTestSync(t)
	return t.err
}

func (s *syncTracker) newTestLocked() *testSync {
	return &testSync{began: time.Now(), followsSlowTest: s.wasSlow, done: make(chan struct{})}
}

func (in *Inspector) runTestSync(t *testSync) {
	defer close(t.done)
	usualLimit := in.store.Keys.SyncTime.EstimateDuration(testSyncSlack)
	syncsBefore := in.store.Engine().Metrics().Syncs
	t.err = in.store.Keys.Remove(testSyncKey)
	syncs := in.store.Engine().Metrics().Syncs
	// On a busy disk, the test also waits for the sync that was in progress.
	perSync := time.Since(t.began) / time.Duration(max(syncs-syncsBefore, 1))
	// A cluster that runs on slow disks by choice has a MaxRequest to match.
	isQuick := perSync <= max(testSyncWait, in.life.MaxRequest/syncsPerUpdate)
	isSuspect := t.followsSlowTest || perSync > usualLimit
	in.syncs.Lock()
	defer in.syncs.Unlock()
	in.syncs.running = nil
	in.syncs.syncs = syncs
	in.syncs.syncedAt = time.Now()
	in.syncs.wasSlow = (isSuspect && !isQuick) || perSync > in.WALStallThreshold()
}

// observeSyncs notes whether the write-ahead log has synced since the last call.
func (in *Inspector) observeSyncs() {
	syncs := in.store.Engine().Metrics().Syncs
	in.syncs.Lock()
	defer in.syncs.Unlock()
	if syncs > in.syncs.syncs {
		in.syncs.syncs = syncs
		in.syncs.syncedAt = time.Now()
	}
}

// testSyncDelay returns how long the running test has waited without any sync completing, or 0 if none is running.
func (in *Inspector) testSyncDelay() time.Duration {
	in.syncs.Lock()
	defer in.syncs.Unlock()
	if in.syncs.running == nil {
		return 0
	}
	return min(time.Since(in.syncs.running.began), time.Since(in.syncs.syncedAt))
}

// StartTestSyncIfIdle tests the disk in the background, unless it has synced recently.
func (in *Inspector) StartTestSyncIfIdle() { in.testSyncIfIdle() }

// testSyncIfIdle returns the test in progress, which it starts if necessary. It returns nil if a recent sync has shown
// that the disk works.
func (in *Inspector) testSyncIfIdle() *testSync {
	s := &in.syncs
	s.Lock()
	defer s.Unlock()
	if s.running == nil && (s.wasSlow || time.Since(s.syncedAt) >= syncTrustTime) {
		t := s.newTestLocked()
		if in.life.Workers.TryGo(func() { in.runTestSync(t) }) {
			s.running = t
		}
	}
	return s.running
}

// isTestSyncOverdue tests an idle disk, and reports whether that takes much longer than usual. It waits for at most
// testSyncWait. If ctx ends sooner, isKnown is false, unless the previous test has found the disk slow.
func (in *Inspector) isTestSyncOverdue(ctx context.Context) (isOverdue, isKnown bool) {
	t := in.testSyncIfIdle()
	if t == nil {
		return false, true
	}
	if _, err := run.Wait(ctx, t.began.Add(testSyncWait), t.done); err == nil {
		return false, true
	}
	if t.followsSlowTest {
		return true, true
	}
	if ctx.Err() != nil && time.Since(t.began) < testSyncWait {
		return false, false
	}
	return in.testSyncDelay() > in.store.Keys.SyncTime.EstimateDuration(testSyncSlack), true
}
