package pace

import "time"

// A JobKind is a kind of background work.
type JobKind uint8

const (
	// Routine is work that nobody waits for: routine anti-entropy, sampling and scrubbing.
	Routine JobKind = iota
	// Move copies partitions to their new owners.
	Move
	// Verify compares all records between replicas, daily or on request.
	Verify
	// Recover fetches data that a replica has lost, through anti-entropy or streaming.
	Recover
	// CatchUp delivers the writes that a replica has missed, through hints or anti-entropy.
	CatchUp
	// Round is a round of tombstone GC, which reconciles replicas so that old tombstones can be purged.
	Round
	// Archive uploads data that the backup archive lacks: log segments, incremental backups and initial base
	// backups.
	Archive

	numJobs
)

// isLowPriority reports whether the job has low priority. A job has high priority if it copies missing data to a
// replica or to the archive.
func (job JobKind) isLowPriority() bool { return job == Routine || job == Verify || job == Round }

// jobPolicies keeps a busy node from starving background jobs. A job whose work has waited past its deadline may
// run for the fraction overdueShare of the time, whatever the load.
//
// With a share of 1 the job never pauses, which slows down application writes. That share is used only where those
// writes create the job's backlog, so that slowing them helps the job to catch up.
var jobPolicies = [numJobs]struct {
	deadline     time.Duration
	overdueShare float64
}{
	Routine: {0, 0},
	// guaranteedShare raises a move's share to as much as 0.5 while application calls are fast.
	Move:   {150 * time.Second, 0.25},
	Verify: {5 * time.Second, 0.5},
	// Recovery has a deadline of 0, so it gets its full share at once. It is urgent because a replica is missing.
	Recover: {0, 0.5},
	CatchUp: {30 * time.Second, 1},
	// Tombstone GC rounds are due every 30 s, and count as overdue 10 s later.
	Round: {40 * time.Second, 1},
	// Archiving has a deadline of 0, so it always counts as overdue. Until a write is archived, it would not
	// survive the loss of all disks.
	Archive: {0, 0.5},
}

const (
	// minShare is the fraction of time for which every job may run, so that it finishes under any load.
	minShare = 1.0 / 16
	// minOutrankedShare is the fraction of time for which a Routine job may run while a high-priority job is
	// active. It is small because several Routine jobs run concurrently, and their shares add up.
	minOutrankedShare = minShare / 4
	// idleCoreReserve is the fraction of CPU cores that is kept idle for bursts of application calls.
	idleCoreReserve = 1.0 / 16
	// minHousekeepingReserve is the minimum number of cores that low-priority jobs leave idle. With fewer than two
	// cores, they leave a quarter of the CPU instead. On a machine with few cores, calls queue for a core long
	// before all cores are busy.
	minHousekeepingReserve = 0.5
	// idleFactor converts idle CPU into the fraction of time for which a background job may run:
	//
	//	share = idleFactor * idle cores
	//
	// The job's own work reduces the idle CPU. With a factor of 2, the job ends up using two thirds of the spare
	// CPU.
	idleFactor = 2
	// repairIdleFactor replaces idleFactor for the jobs that restore a replica's missing data, and gives them more
	// of the idle CPU. These jobs also leave no cores in reserve for application calls.
	repairIdleFactor = 3
	// maxWriteDelay is the WAL latency at which the disk counts as saturated. From there on, even overdue
	// background jobs may use only spare disk bandwidth. Otherwise application writes would time out and create
	// more repair work.
	maxWriteDelay = 50 * time.Millisecond
	// targetDelay is the latency that application calls should stay below. Low-priority jobs slow down as the
	// measured latency approaches this target.
	targetDelay = 10 * time.Millisecond
	// wakeupsPerCall is roughly how many times an application call waits for the Go scheduler on one node.
	wakeupsPerCall = 4
	// outrankedShare is the largest fraction of time for which a low-priority job may run while a high-priority job
	// is active.
	outrankedShare = 1.0 / 8
	// High-priority jobs reduce a low-priority job's guaranteed share of time, but only until that job's backlog is
	// maxOutrankedAge old. Otherwise a very long rebuild of a replica would starve the job.
	maxOutrankedAge = 10 * time.Minute
	// idleLogRate is how many bytes per second a CatchUp job may write to the WAL on a node with an idle core. The
	// rate falls to zero as the application's write latency approaches twice targetDelay.
	idleLogRate = 16 << 20
	// An overdue job may write catchUpFactor times as fast as the application, so that its backlog shrinks.
	catchUpFactor = 2
	// A job sends smaller messages when CPU is scarce, but never less than minMessageFraction of the full size.
	minMessageFraction = 1.0 / 8
)

// A NodeLoad is a snapshot of a node's application traffic, CPU usage and disk latency.
type NodeLoad struct {
	// HasActiveCallers is set if the application has recently written, or is reading at a significant rate.
	HasActiveCallers bool
	// Cores is the number of CPU cores that the process may use, and IdleCores is how many of them are idle. Both
	// are 0 if unknown.
	Cores, IdleCores float64
	// WriteDelay is the recent WAL latency of application writes.
	WriteDelay time.Duration
	// ReadDelay is the recent latency of application reads that needed the disk.
	ReadDelay time.Duration
	// CoreDelay is how long runnable goroutines have recently waited for a core, on average.
	CoreDelay time.Duration
	// HasPriorityWork is set while a high-priority background job, such as a partition move or a recovery, is
	// running.
	HasPriorityWork bool
	// Cooldown makes low-priority jobs speed up gradually after a partition move or a recovery. It falls from 1
	// (held back the most) to 0 (no effect). See JobActivityTracker.CooldownAfterTransfer.
	Cooldown float64
	// CallerWriteRate is the application's write rate in bytes per second.
	CallerWriteRate int64
	// SpareLogRate is the additional bytes per second that the WAL can accept without slowing application writes.
	SpareLogRate int64
}

// IsCPUSaturated reports whether almost no CPU is idle. It returns false if CPU usage is unknown.
func (l NodeLoad) IsCPUSaturated() bool { return l.IdleCores < idleCoreReserve*l.Cores }

// worstApplicationDelay returns the longest of the times that application calls wait for the WAL, for a disk read or for a core.
func (l NodeLoad) worstApplicationDelay() time.Duration {
	return max(l.WriteDelay, l.ReadDelay, wakeupsPerCall*l.CoreDelay)
}

// A RateLimit specifies how fast a background job may run.
type RateLimit struct {
	// Share is the fraction of time for which the job may work, above 0 and at most 1.
	Share float64
	// LogRate is the number of bytes per second that the job may write to the WAL.
	LogRate int64
}

// RateLimitFor returns how fast a job may run. The job gets the capacity that the application leaves unused, or a minimum
// that grows with the age of its outstanding work, whichever is more.
func RateLimitFor(l NodeLoad, job JobKind, backlogAge time.Duration) RateLimit {
	if !l.HasActiveCallers {
		return RateLimit{Share: 1, LogRate: l.SpareLogRate}
	}
	idle := l.spareCapacityFor(job)
	urgency := l.guaranteedShare(job, backlogAge)
	logRate := urgency * latencyHeadroom(l.WriteDelay, maxWriteDelay) * catchUpFactor * float64(l.CallerWriteRate)
	if job == CatchUp {
		// While write latency is low, let a replica's catch-up exceed the estimated spare WAL bandwidth
		// (SpareLogRate). The estimate drops sharply whenever latency doubles, even from a tiny value. Obeying it
		// would make the catch-up last about as long as the replica's outage.
		logRate = max(logRate, idle*latencyHeadroom(l.WriteDelay, 2*targetDelay)*idleLogRate)
	}
	share := max(idle, urgency, minShare)
	if job == Routine && l.HasPriorityWork {
		share = minOutrankedShare
	}
	return RateLimit{Share: share, LogRate: max(l.SpareLogRate, int64(logRate))}
}

// spareCapacityFor returns the fraction of time for which a job may run if it uses only spare capacity. The
// application and jobs of higher priority are served first.
func (l NodeLoad) spareCapacityFor(job JobKind) (fractionOfTime float64) {
	reserve := idleCoreReserve * l.Cores
	delay := l.worstApplicationDelay()
	switch {
	case job == Recover || job == CatchUp:
		return min(repairIdleFactor*l.IdleCores, 1) * latencyHeadroom(delay, maxWriteDelay)
	case !job.isLowPriority():
		return min(idleFactor*(l.IdleCores-reserve), 1) * latencyHeadroom(delay, maxWriteDelay)
	case l.HasPriorityWork:
		return 0
	}
	reserve = max(reserve, min(minHousekeepingReserve, l.Cores/4))
	return min(idleFactor*(l.IdleCores-reserve), 1) * latencyHeadroom(delay, targetDelay)
}

// guaranteedShare returns the fraction of time for which a job may run even if that slows the application down.
func (l NodeLoad) guaranteedShare(job JobKind, backlogAge time.Duration) (fractionOfTime float64) {
	policy := jobPolicies[job]
	share := policy.overdueShare
	if backlogAge < policy.deadline {
		share *= float64(backlogAge) / float64(policy.deadline)
	}
	if job == Move {
		// Give a move up to twice its share while application calls are fast, and less as their latency rises.
		// Slowing a move is safe, because the old owners serve the data until it ends.
		return share * (1 + latencyHeadroom(l.worstApplicationDelay(), targetDelay))
	}
	if job.isLowPriority() && l.HasPriorityWork && backlogAge < maxOutrankedAge {
		return min(share, outrankedShare)
	}
	if job.isLowPriority() {
		return min(share, max(1-l.Cooldown, outrankedShare))
	}
	return share
}

// latencyHeadroom returns a factor that falls linearly from 1 to 0 as delay grows from 0 to limit.
func latencyHeadroom(delay, limit time.Duration) (unusedFraction float64) {
	return max(1-float64(delay)/float64(limit), 0)
}

// PauseAfter returns how long a job must pause to stay within its share after working for the given time.
func (g RateLimit) PauseAfter(worked time.Duration) (requiredPause time.Duration) {
	return time.Duration(float64(worked) * (1/g.Share - 1))
}

// ScaleMessageSize scales fullSize down according to the job's share of time. An application call may have to wait while
// one message is processed, so messages are smaller on a busy node.
func (g RateLimit) ScaleMessageSize(fullSize int) int {
	return int(float64(fullSize) * max(g.Share, minMessageFraction))
}
