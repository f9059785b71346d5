package pace

import "time"

// A Job is a kind of background work.
type Job uint8

const (
	// Routine is what nobody waits for: routine comparisons, surveys and scrubs.
	Routine Job = iota
	// Move copies partitions to their new owners.
	Move
	// Verify compares all records, daily or for a caller.
	Verify
	// Heal brings back what an owner has lost, by comparisons or by pages.
	Heal
	// CatchUp brings an owner the writes that it has missed, by hints or by comparisons.
	CatchUp
	// Round is the merge that lets a horizon rise.
	Round
	// Archive uploads what the archive lacks: tails, patches and first bases.
	Archive

	numJobs
)

// jobPolicies say how soon the debt of each job is overdue, and what part of the time the job then gets although
// callers want all of it. Only a debt that grows with their writes may take it all. Slower writers would not
// shrink the others.
var jobPolicies = [numJobs]struct {
	deadline     time.Duration
	overdueShare float64
}{
	Routine: {0, 0},
	Move:    {150 * time.Second, 0.5},
	Verify:  {5 * time.Second, 0.5},
	Heal:    {0, 0.5}, // a replica is missing
	CatchUp: {30 * time.Second, 1},
	Round:   {40 * time.Second, 1}, // ten seconds after the round was due
	Archive: {0, 0.5},              // until then, writes could be lost with all disks
}

const (
	// minShare is the part of the time that every job gets, so that it ends under any load.
	minShare = 1.0 / 16
	// idleCoreReserve is the part of the cores that has to stay idle for bursts of calls.
	idleCoreReserve = 1.0 / 16
	// A job gets idleFactor times the cores that stay idle beside it. Since its own work lowers that
	// figure, it settles at two thirds of what callers leave, and several jobs share that.
	idleFactor = 2
	// When callers' writes take strained in the log, the disk has nothing to spare, and an overdue
	// job slows writers no further. Beyond it they would time out, and leave more debt.
	maxWriteDelay = 50 * time.Millisecond
	// An overdue job may write repayFactor times as fast as callers do, from whom its debt comes.
	repayFactor = 2
	// minMessageFraction is the smallest part of a full message that a job is told to use for the cores' sake.
	minMessageFraction = 1.0 / 8
)

// A Load is what a node knows of its callers, its cores and its disk.
type Load struct {
	// Callers says that callers are at work.
	Callers bool
	// Cores is how many cores the process may use, and Idle how many of them nothing uses. Both are 0 if
	// that is unknown.
	Cores, Idle float64
	// Delay is how long callers' writes take in the log, and Written how many bytes a second they bring.
	Delay   time.Duration
	Written int64
	// Spare is how many bytes a second the log takes besides, without making those writes slower.
	Spare int64
}

// IsCPUSaturated reports whether the cores are known to have nothing to spare.
func (l Load) IsCPUSaturated() bool { return l.Idle < idleCoreReserve*l.Cores }

// A Grant is how fast a job may go.
type Grant struct {
	// Share is the part of the time in which it may work, above 0 and at most 1.
	Share float64
	// LogRate is how many bytes a second it may write to the log.
	LogRate int64
}

// Decide gives a job what callers leave over, or what a debt of that age needs, whichever is more.
func Decide(l Load, job Job, debtAge time.Duration) Grant {
	if !l.Callers {
		return Grant{Share: 1, LogRate: l.Spare}
	}
	urgency := jobPolicies[job].overdueShare
	if debtAge < jobPolicies[job].deadline {
		urgency *= float64(debtAge) / float64(jobPolicies[job].deadline)
	}
	diskHeadroom := max(1-float64(l.Delay)/float64(maxWriteDelay), 0)
	leftOver := min(idleFactor*(l.Idle-idleCoreReserve*l.Cores), 1) * diskHeadroom
	return Grant{
		Share:   max(leftOver, urgency, minShare),
		LogRate: max(l.Spare, int64(urgency*diskHeadroom*repayFactor*float64(l.Written))),
	}
}

// PauseAfter is how long the job pauses after it has worked for so long.
func (g Grant) PauseAfter(worked time.Duration) time.Duration {
	return time.Duration(float64(worked) * (1/g.Share - 1))
}

// MessageSize is how much of a message of the size full the job takes at once. A call may have to wait for one
// step, so the steps are short while time is.
func (g Grant) MessageSize(fullSize int) int {
	return int(float64(fullSize) * max(g.Share, minMessageFraction))
}
