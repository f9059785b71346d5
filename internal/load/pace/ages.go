package pace

import "time"

// inactivityTimeout is how long a background job must be inactive for its backlog to count as cleared. It is longer
// than the normal pause between two anti-entropy sessions.
const inactivityTimeout = 10 * time.Second

// These constants estimate how long one step of a background job takes. Jobs of lower priority yield for that long.
const (
	// transferStepTime estimates how long a job such as a partition move works between two pauses, including its
	// wait for the other node.
	transferStepTime = time.Second
	// archiveStepTime estimates how long archiving works between two pauses. Archiving has priority, so
	// housekeeping jobs are throttled for that time. Small uploads are frequent, so a long estimate would throttle
	// those jobs permanently.
	archiveStepTime = 10 * time.Millisecond
)

// maxCatchUpPriority limits how long the delivery of missed writes takes priority over tombstone GC and other
// housekeeping. Without a limit, an overloaded replica that keeps missing writes would hold up GC forever. Stalled
// GC also slows down anti-entropy, which compares all records written since the GC horizon.
const maxCatchUpPriority = 2 * time.Minute

// The cooldown after a partition move or a recovery lasts cooldownFactor times as long as that transfer did, but no
// longer than maxCooldown.
const (
	cooldownFactor = 2
	maxCooldown    = 10 * time.Minute
)

// JobActivityTracker tracks how long each background job has been continuously active on this node, and treats that time
// as the age of the job's backlog. A job that only waits for an unreachable peer is not active, so its backlog does
// not age. Both ends of a transfer are active together, so they compute the same age without communicating.
//
// The zero value has no backlogs. JobActivityTracker is not safe for concurrent use.
type JobActivityTracker [numJobs]struct{ since, until time.Time }

// MarkJobActive records that the job is active, and returns the age of its outstanding work.
func (l *JobActivityTracker) MarkJobActive(now time.Time, job JobKind) (backlogAge time.Duration) {
	if now.After(l[job].until) {
		l[job].since = now
	}
	l.RecordPause(now, job)
	return max(now.Sub(l[job].since), 0)
}

// EnsureAgeAtLeast records that the job is active, and that its outstanding work has at least the given age.
func (l *JobActivityTracker) EnsureAgeAtLeast(now time.Time, job JobKind, minBacklogAge time.Duration) {
	l[job].since = now.Add(-max(minBacklogAge, l.MarkJobActive(now, job)))
}

// SchedulePause records and returns how long the job must pause after working for the given time.
//
// The pause is proportional to the time worked, and so can be very long on a slow disk. A job that has passed its
// deadline may run for a fixed share of the time (overdueShare), so the pause normally ends no later than that
// deadline. However, it is never shortened so much that the job would exceed that share.
func (l *JobActivityTracker) SchedulePause(now time.Time, job JobKind, g RateLimit, worked time.Duration) (pauseLength time.Duration) {
	pause := g.PauseAfter(worked)
	outranked := job.isLowPriority() && (l.HasPriorityWork(now) || l.CooldownAfterTransfer(now) > 0)
	if policy := jobPolicies[job]; policy.overdueShare > 0 && !outranked {
		untilOverdue := policy.deadline - l.MarkJobActive(now, job)
		pause = min(pause, max(untilOverdue, RateLimit{Share: policy.overdueShare}.PauseAfter(worked)))
	}
	l.RecordPause(now.Add(pause), job)
	return pause
}

// RecordPause records that the job was told to pause until the given time, so that the pause does not count as
// inactivity.
func (l *JobActivityTracker) RecordPause(until time.Time, job JobKind) {
	if end := until.Add(inactivityTimeout); end.After(l[job].until) {
		l[job].until = end
	}
}

// HasPriorityWork reports whether a high-priority job, such as a partition move or a recovery, is in progress. A
// pause between two steps counts as in progress.
func (l *JobActivityTracker) HasPriorityWork(now time.Time) bool {
	for job := range numJobs {
		if job.isLowPriority() || (job == CatchUp && now.Sub(l[job].since) > maxCatchUpPriority) {
			continue
		}
		stepTime := transferStepTime
		if job == Archive {
			stepTime = archiveStepTime
		}
		resumedAt := l[job].until.Add(-inactivityTimeout)
		if now.Before(resumedAt.Add(stepTime)) {
			return true
		}
	}
	return false
}

// CooldownAfterTransfer returns how strongly to throttle housekeeping jobs after a partition move or a recovery. The result is 1
// when such a transfer has just ended, and then falls to 0. During the transfer the result is 0.
//
// Tombstone GC waits for these transfers, and is far overdue when a long one ends. Without a gradual start, all
// nodes would then compare their data at full speed, and delay the application's calls.
func (l *JobActivityTracker) CooldownAfterTransfer(now time.Time) (factor float64) {
	for _, job := range []JobKind{Move, Recover} {
		endedAt := l[job].until.Add(-inactivityTimeout)
		sinceEnd := now.Sub(endedAt)
		length := min(cooldownFactor*endedAt.Sub(l[job].since), maxCooldown)
		if transferStepTime <= sinceEnd && sinceEnd < length {
			factor = max(factor, 1-float64(sinceEnd)/float64(length))
		}
	}
	return factor
}
