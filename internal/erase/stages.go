package erase

import (
	"fmt"
	"strings"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// stages lists the stages of DB.Compact in the order in which they run. Their indexes are part of the wire format.
var stages = [...]struct {
	name string
	run  func(j *localErasureJob, cutoff uint64) error
}{
	{"contacting members", (*localErasureJob).proposeCutoffTimestamp},
	{"synchronizing replicas", (*localErasureJob).awaitTombstonesPurgeable},
	{"cleaning siblings", (*localErasureJob).removeDeadSiblings},
	{"delivering hints", (*localErasureJob).awaitHintDelivery},
	{"rewriting files", (*localErasureJob).rewriteFiles},
}

const (
	// hintStage is the index of the stage "delivering hints".
	hintStage = 3
	// rewriteStage is the index of the last stage, "rewriting files".
	rewriteStage = 4
)

// recheckInterval is how often a stage checks the condition that it waits for.
const recheckInterval = 500 * time.Millisecond

// requestWaitShare is used to report the progress of the stage "synchronizing replicas". It is the fraction of the
// stage that is assigned to waiting for in-flight requests. In a healthy cluster, that wait takes most of the
// stage's time.
const requestWaitShare = 0.8

func (j *localErasureJob) sleepBeforeRecheck() error {
	return run.Pause(j.ctx, recheckInterval+j.eraser.store.Self.TimerJitter())
}

// issueTimestamp returns a timestamp above lowerBound and above all writes that this node has seen.
func (j *localErasureJob) issueTimestamp(lowerBound uint64) (uint64, error) {
	e := j.eraser
	for !e.cluster.Ready() {
		j.setProgress(0, "the node to become ready")
		if err := j.sleepBeforeRecheck(); err != nil {
			return 0, err
		}
	}
	if err := e.cluster.CheckCanIssueTimestamps(); err != nil {
		return 0, err
	}
	return e.store.Clock.IssueTimestamp(j.ctx, lowerBound, time.Now().Add(e.life.MaxRequest))
}

func (j *localErasureJob) proposeCutoffTimestamp(uint64) error {
	e := j.eraser
	stamp, err := j.issueTimestamp(0)
	if err != nil {
		return err
	}
	report := stageReport{Stamp: stamp, SetAside: e.store.PreRejoinDataDir()}
	if report.ArchiveKeep, err = j.awaitArchiveRetention(); err != nil {
		return err
	}
	own, others, err := e.store.ColdSubdirs()
	report.ColdSubdir = own
	report.OtherColdSubdirs = strings.Join(others, " ")
	e.mu.Lock()
	defer e.mu.Unlock()
	j.report = report
	return err
}

// awaitArchiveRetention returns the longest retention period in the archive, or 0 if the node has no archive. An owner
// that has never read the bucket waits until it has.
func (j *localErasureJob) awaitArchiveRetention() (time.Duration, error) {
	e := j.eraser
	if e.archiveKeep == nil {
		return 0, nil
	}
	for {
		if keep, isKnown := e.archiveKeep(); isKnown || e.store.Place().Owned.Len() == 0 {
			return keep, nil
		}
		j.setProgress(0, "the archive to accept an upload and be listed")
		if err := j.sleepBeforeRecheck(); err != nil {
			return 0, err
		}
	}
}

// awaitTombstonesPurgeable waits until tombstone GC allows this node to purge all deletes up to cutoffTimestamp. It also
// waits until the node has dropped the partitions that it no longer owns.
func (j *localErasureJob) awaitTombstonesPurgeable(cutoffTimestamp uint64) error {
	e := j.eraser
	s := e.store
	// Expiry times are in whole milliseconds. To purge a value that expired at the cutoff, tombstone GC must reach
	// the next millisecond.
	horizon := vclock.NewStamp(vclock.StampTime(cutoffTimestamp).Add(time.Millisecond))
	// Tombstone GC does not advance in an idle cluster. Issue a timestamp, as a write would, to make it advance.
	if _, err := j.issueTimestamp(horizon); err != nil {
		return err
	}
	for {
		generation := s.EpochAndLossCount(0)
		awaitHorizon, awaitArchive := s.Horizons.CountPartitionsAwaitingGC(horizon)
		purgeable := 1 - float64(awaitHorizon+awaitArchive)/float64(max(s.Place().Owned.Len(), 1))
		requestLifetime := e.life.MaxRequest + e.life.MaxClockOffset
		endedUpTo := s.Clock.TimestampAtNowPlus(-requestLifetime)
		isTooRecent := endedUpTo < horizon
		waitLeft := vclock.StampTime(horizon).Sub(vclock.StampTime(endedUpTo))
		waited := min(max(1-float64(waitLeft)/float64(requestLifetime), 0), 1)
		done := requestWaitShare*waited + (1-requestWaitShare)*purgeable
		switch {
		case awaitHorizon > 0 && s.Place().Alone():
			e.repair.StartGCRoundsNow()
			j.setProgress(done, "earlier requests to finish")
		case awaitHorizon > 0 && isTooRecent:
			j.setProgress(done, "earlier requests to finish")
		case awaitHorizon > 0:
			e.repair.StartGCRoundsNow()
			j.setProgress(done, fmt.Sprintf("the owners of %d partitions to compare their data", awaitHorizon))
		case awaitArchive > 0:
			j.setProgress(done, "the archive to receive the deletes")
		case s.Moves.PartitionsToDrop().Len() > 0:
			j.setProgress(done, "moved partitions to be dropped")
		default:
			e.mu.Lock()
			j.syncedGeneration = &generation
			e.mu.Unlock()
			return nil
		}
		if err := j.sleepBeforeRecheck(); err != nil {
			return err
		}
	}
}

// awaitHintDelivery waits until this node has delivered the hints for all writes made so far. Even a hint created
// after DB.Compact began can contain deleted data: a replica that missed a delete may have built a new write on the
// old value.
func (j *localErasureJob) awaitHintDelivery(uint64) error {
	upTo, err := j.issueTimestamp(0)
	if err != nil {
		return err
	}
	total := 0
	for {
		left := 0
		for entry, err := range j.eraser.store.ScanHintEntries {
			if err != nil {
				return err
			}
			if hint, err := replica.DecodeHint(entry.Key, entry.Value); err == nil && hint.Dot.Stamp <= upTo {
				left++
			}
		}
		if left == 0 {
			return nil
		}
		total = max(total, left)
		j.setProgress(1-float64(left)/float64(total), fmt.Sprintf("%d hints to be delivered", left))
		if err := j.sleepBeforeRecheck(); err != nil {
			return err
		}
	}
}

func (j *localErasureJob) rewriteFiles(cutoffTimestamp uint64) error {
	expiredAt := j.latestErasableExpiry(cutoffTimestamp)
	return j.eraser.store.EraseDeletedValues(j.ctx, lsm.EraseOptions{
		MustPurge: func(r *lsm.Record) bool {
			mayExpire := r.Kind == lsm.Causal || r.Deadline > 0
			return mayExpire && hasExpiredValue(store.ToReplicaRecord(*r), cutoffTimestamp, expiredAt)
		},
		Progress: func(done float64, awaitedFile string) {
			if awaitedFile == "" {
				j.setProgress(done, "")
			} else {
				j.setProgress(done, "the removal of "+awaitedFile+", which a scan or a backup may be reading")
			}
		},
	})
}

// latestErasableExpiry returns the time by which a value must have expired to be erased. That is the earlier of
// cutoffTimestamp and the current time minus the maximum clock skew. If the wall clock was set back,
// cutoffTimestamp can lie in the future, and using it alone would erase unexpired values.
func (j *localErasureJob) latestErasableExpiry(cutoffTimestamp uint64) time.Time {
	e := j.eraser
	return run.Earlier(vclock.StampTime(cutoffTimestamp), e.cluster.Time().Add(-e.life.MaxClockOffset))
}
