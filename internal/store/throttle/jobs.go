package throttle

import (
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
)

// NoteDebtAge tells that a job begins to work on a debt of that age. Otherwise a debt is as old as the work on it.
func (t *Throttle) NoteDebtAge(job pace.Job, age time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.debts.NoteDebtAge(run.Now(), job, age)
}

// Grant is how fast a job may go now.
func (t *Throttle) Grant(job pace.Job) pace.Grant {
	var load pace.Load
	load.Callers = t.IsBusy()
	if load.Callers && t.cores != nil {
		load.Cores, load.Idle = t.cores.Read()
	}
	now := run.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	load.Delay = t.mu.state.Delay(now)
	load.Spare = t.mu.state.Rate(now)
	load.Written = t.mu.writeRate
	return pace.Decide(load, job, t.mu.debts.NoteWork(now, job))
}

// IsCPUSaturated reports whether no core is idle, whoever keeps them busy.
func (t *Throttle) IsCPUSaturated() bool {
	var load pace.Load
	if t.cores != nil {
		load.Cores, load.Idle = t.cores.Read()
	}
	return load.IsCPUSaturated()
}

// PauseAfter is how long a job has to pause after it has worked for so long.
func (t *Throttle) PauseAfter(job pace.Job, worked time.Duration) time.Duration {
	return t.schedulePause(job, t.Grant(job), worked)
}

func (t *Throttle) schedulePause(job pace.Job, grant pace.Grant, worked time.Duration) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.debts.SchedulePause(run.Now(), job, grant, worked)
}

// Charge counts n bytes that a job has written to the log, and gives how long it has to wait before more. All jobs
// draw on one bucket, so their rates do not add up.
func (t *Throttle) Charge(job pace.Job, bytes int) time.Duration {
	rate := float64(t.Grant(job).LogRate)
	t.mu.Lock()
	defer t.mu.Unlock()
	now := run.Now()
	drained := now.Sub(t.mu.chargedAt).Seconds() * t.mu.drainRate
	t.mu.bucketBytes = max(t.mu.bucketBytes-drained, 0) + float64(bytes)
	t.mu.chargedAt = now
	t.mu.drainRate = rate
	wait := time.Duration(max(t.mu.bucketBytes-backgroundBurst, 0) / rate * float64(time.Second)).Round(time.Millisecond)
	t.mu.debts.NotePause(now.Add(wait), job)
	return wait
}

// LogBatchSize is how much of a message of the size full a job may bring to the log at once. Callers' writes queue
// behind it, so it shrinks with the job's rate. But each step waits for the log, so a job reaches its rate only with
// steps that hold what the rate allows in that time.
func (t *Throttle) LogBatchSize(job pace.Job, fullSize int) int {
	rate := min(t.Grant(job).LogRate, backgroundRate)
	duringOneWrite := int64(float64(rate) * t.WriteDelay().Seconds())
	return int(min(max(int64(fullSize)*rate/backgroundRate, duringOneWrite), int64(fullSize)))
}

// GrantCredit charges a job's batch of n bytes that took a core for worked, and gives what its sender
// may send next, and when.
func (t *Throttle) GrantCredit(job pace.Job, bytes int, worked time.Duration) replica.Credit {
	grant := t.Grant(job)
	return replica.Credit{
		Bytes: uint32(min(grant.MessageSize(replica.BatchBytes), t.LogBatchSize(job, replica.BatchBytes))),
		After: max(t.Charge(job, bytes), t.schedulePause(job, grant, worked).Round(time.Millisecond)),
	}
}
