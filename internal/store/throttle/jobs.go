package throttle

import (
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
)

// Owes tells that a job begins to work on a debt of that age. Otherwise a debt is as old as the work on it.
func (t *Throttle) Owes(job pace.Job, age time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.debts.Owes(run.Now(), job, age)
}

// Grant is how fast a job may go now.
func (t *Throttle) Grant(job pace.Job) pace.Grant {
	var load pace.Load
	load.Callers = t.Busy()
	if load.Callers && t.cores != nil {
		load.Cores, load.Idle = t.cores.Read()
	}
	now := run.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	load.Delay = t.mu.state.Delay(now)
	load.Spare = t.mu.state.Rate(now)
	load.Written = t.mu.writeRate
	return pace.Decide(load, job, t.mu.debts.Age(now, job))
}

// Crowded reports whether no core is idle, whoever keeps them busy.
func (t *Throttle) Crowded() bool {
	var load pace.Load
	if t.cores != nil {
		load.Cores, load.Idle = t.cores.Read()
	}
	return load.Crowded()
}

// Rest is how long a job has to pause after it has worked for so long.
func (t *Throttle) Rest(job pace.Job, worked time.Duration) time.Duration {
	return t.rest(job, t.Grant(job), worked)
}

func (t *Throttle) rest(job pace.Job, grant pace.Grant, worked time.Duration) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.debts.Rest(run.Now(), job, grant, worked)
}

// Charge counts n bytes that a job has written to the log, and gives how long it has to wait before more. All jobs
// draw on one bucket, so their rates do not add up.
func (t *Throttle) Charge(job pace.Job, n int) time.Duration {
	rate := float64(t.Grant(job).LogRate)
	t.mu.Lock()
	defer t.mu.Unlock()
	now := run.Now()
	drained := now.Sub(t.mu.charged).Seconds() * t.mu.drainRate
	t.mu.inBucket = max(t.mu.inBucket-drained, 0) + float64(n)
	t.mu.charged = now
	t.mu.drainRate = rate
	wait := time.Duration(max(t.mu.inBucket-backgroundBurst, 0) / rate * float64(time.Second)).Round(time.Millisecond)
	t.mu.debts.Rests(now.Add(wait), job)
	return wait
}

// LogStep is how much of a message of the size full a job may bring to the log at once. Callers' writes queue
// behind it, so it shrinks with the job's rate. But each step waits for the log, so a job reaches its rate only with
// steps that hold what the rate allows in that time.
func (t *Throttle) LogStep(job pace.Job, full int) int {
	rate := min(t.Grant(job).LogRate, backgroundRate)
	duringOneWrite := int64(float64(rate) * t.Delay().Seconds())
	return int(min(max(int64(full)*rate/backgroundRate, duringOneWrite), int64(full)))
}

// Credit charges a job's batch of n bytes that took a core for worked, and gives what its sender
// may send next, and when.
func (t *Throttle) Credit(job pace.Job, n int, worked time.Duration) replica.Credit {
	grant := t.Grant(job)
	return replica.Credit{
		Bytes: uint32(min(grant.Step(replica.BatchBytes), t.LogStep(job, replica.BatchBytes))),
		After: max(t.Charge(job, n), t.rest(job, grant, worked).Round(time.Millisecond)),
	}
}
