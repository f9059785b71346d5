package pace

import "time"

// inactivityTimeout is how long a job may be silent and still count as being at work. It exceeds the time between
// two exchanges.
const inactivityTimeout = 10 * time.Second

// A DebtLedger has the age of each job's debt, as far as this node can repay it: for how long the job has been at work
// here without a break. A debt does not age while its peer is away, and both ends of a transfer find the same age
// without telling each other. The zero Ledger has no debts. It is not safe for concurrent use.
type DebtLedger [numJobs]struct{ since, until time.Time }

// NoteWork notes that the job is at work now, and gives the age of its debt.
func (l *DebtLedger) NoteWork(now time.Time, job Job) time.Duration {
	if now.After(l[job].until) {
		l[job].since = now
	}
	l.NotePause(now, job)
	return max(now.Sub(l[job].since), 0)
}

// NoteDebtAge notes that the job is at work on a debt which had that age before the work began.
func (l *DebtLedger) NoteDebtAge(now time.Time, job Job, age time.Duration) {
	l[job].since = now.Add(-max(age, l.NoteWork(now, job)))
}

// SchedulePause gives how long the job pauses after it has worked for so long, and notes that. On a slow disk one step takes seconds,
// so the rest that a young debt is granted could outlast its deadline. It ends there, unless an overdue job would rest longer.
func (l *DebtLedger) SchedulePause(now time.Time, job Job, g Grant, worked time.Duration) time.Duration {
	pause := g.PauseAfter(worked)
	if policy := jobPolicies[job]; policy.overdueShare > 0 {
		untilOverdue := policy.deadline - l.NoteWork(now, job)
		pause = min(pause, max(untilOverdue, Grant{Share: policy.overdueShare}.PauseAfter(worked)))
	}
	l.NotePause(now.Add(pause), job)
	return pause
}

// NotePause notes that the job was told to pause until then, which is no break.
func (l *DebtLedger) NotePause(until time.Time, job Job) {
	if end := until.Add(inactivityTimeout); end.After(l[job].until) {
		l[job].until = end
	}
}
