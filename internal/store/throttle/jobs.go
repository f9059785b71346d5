package throttle

import (
	"time"

	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/replica"
)

// RecordBacklogAge records how long a background job's work had already been waiting when the job started. The age of
// a backlog affects how fast the job may run. By default it counts from when the job became active.
func (t *Throttle) RecordBacklogAge(job pace.JobKind, age time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.debts.EnsureAgeAtLeast(time.Now(), job, age)
}

// AllowedPace returns how fast a background job may run under the current load, and records that the job is active.
func (t *Throttle) AllowedPace(job pace.JobKind) pace.RateLimit {
	load := t.currentLoad()
	t.mu.Lock()
	defer t.mu.Unlock()
	return pace.RateLimitFor(load, job, t.mu.debts.MarkJobActive(time.Now(), job))
}

func (t *Throttle) currentLoad() pace.NodeLoad {
	load := pace.NodeLoad{HasActiveCallers: t.IsBusyWithClients()}
	if load.HasActiveCallers && t.cores != nil {
		load.Cores, load.IdleCores = t.cores.Read()
		load.CoreDelay = t.cores.SchedulingDelay()
	}
	now := time.Now()
	load.ReadDelay = t.Reads.recentReadLatency(now)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.collectWriteStatsIfDueLocked(now)
	load.WriteDelay = t.mu.state.Delay(now)
	load.SpareLogRate = t.mu.state.Rate(now)
	load.CallerWriteRate = t.mu.writeRate
	load.HasPriorityWork = t.mu.debts.HasPriorityWork(now)
	load.Cooldown = t.mu.debts.CooldownAfterTransfer(now)
	return load
}

// IsCPUSaturated reports whether almost no CPU is idle, regardless of what is using it.
func (t *Throttle) IsCPUSaturated() bool {
	var load pace.NodeLoad
	if t.cores != nil {
		load.Cores, load.IdleCores = t.cores.Read()
	}
	return load.IsCPUSaturated()
}

// PauseDurationAfterWork returns how long a job must pause after working for the given time.
func (t *Throttle) PauseDurationAfterWork(job pace.JobKind, worked time.Duration) time.Duration {
	return t.schedulePause(job, t.AllowedPace(job), worked)
}

func (t *Throttle) schedulePause(job pace.JobKind, grant pace.RateLimit, worked time.Duration) (requiredPause time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.debts.SchedulePause(time.Now(), job, grant, worked)
}

// ChargeWrittenBytes records the bytes that a job has written to the WAL, and returns how long the job must wait
// before it writes more. All jobs share one token bucket, so their rates do not add up.
func (t *Throttle) ChargeWrittenBytes(job pace.JobKind, bytes int) (requiredPause time.Duration) {
	rate := float64(t.AllowedPace(job).LogRate)
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	drained := now.Sub(t.mu.chargedAt).Seconds() * t.mu.drainRate
	t.mu.bucketBytes = max(t.mu.bucketBytes-drained, 0) + float64(bytes)
	t.mu.chargedAt = now
	t.mu.drainRate = rate
	wait := time.Duration(max(t.mu.bucketBytes-backgroundBurst, 0) / rate * float64(time.Second)).Round(time.Millisecond)
	t.mu.debts.RecordPause(now.Add(wait), job)
	return wait
}

// MaxWALBatchBytes returns how many bytes a background job may write to the WAL per batch, up to fullSize. A
// throttled job gets smaller batches, because client writes queue behind each batch.
//
// Batches stay large enough for the job to reach its allowed rate with one batch in flight. At 1 MB/s and a WAL
// latency of 100 ms, for example, the job needs batches of 100 kB.
func (t *Throttle) MaxWALBatchBytes(job pace.JobKind, fullSize int) int {
	rate := min(t.AllowedPace(job).LogRate, backgroundRate)
	duringOneWrite := int64(float64(rate) * t.RecentWALLatency().Seconds())
	return int(min(max(int64(fullSize)*rate/backgroundRate, duringOneWrite), int64(fullSize)))
}

// GrantSenderCredit implements flow control for a background job that receives batches from another node. Given the
// size and processing time of the last batch, it returns how much the sender may send next, and when.
func (t *Throttle) GrantSenderCredit(job pace.JobKind, bytes int, worked time.Duration) replica.Credit {
	grant := t.AllowedPace(job)
	return replica.Credit{
		Bytes: uint32(min(grant.ScaleMessageSize(replica.BatchBytes), t.MaxWALBatchBytes(job, replica.BatchBytes))),
		After: max(t.ChargeWrittenBytes(job, bytes), t.schedulePause(job, grant, worked).Round(time.Millisecond)),
	}
}
