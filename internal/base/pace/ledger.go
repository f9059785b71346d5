package pace

import "time"

// breakAfter is how long a job may be silent and still count as being at work. It exceeds the time between
// two exchanges.
const breakAfter = 10 * time.Second

// A Ledger has the age of each job's debt, as far as this node can repay it: for how long the job has been at work
// here without a break. A debt does not age while its peer is away, and both ends of a transfer find the same age
// without telling each other. The zero Ledger has no debts. It is not safe for concurrent use.
type Ledger [jobs]struct{ since, until time.Time }

// Age notes that the job is at work now, and gives the age of its debt.
func (l *Ledger) Age(now time.Time, job Job) time.Duration {
	if now.After(l[job].until) {
		l[job].since = now
	}
	l.Rests(now, job)
	return max(now.Sub(l[job].since), 0)
}

// Owes notes that the job is at work on a debt which had that age before the work began.
func (l *Ledger) Owes(now time.Time, job Job, age time.Duration) {
	l[job].since = now.Add(-max(age, l.Age(now, job)))
}

// Rest gives how long the job pauses after it has worked for so long, and notes that. On a slow disk one step takes seconds,
// so the rest that a young debt is granted could outlast its deadline. It ends there, unless an overdue job would rest longer.
func (l *Ledger) Rest(now time.Time, job Job, g Grant, worked time.Duration) time.Duration {
	rest := g.Rest(worked)
	if term := terms[job]; term.most > 0 {
		untilOverdue := term.deadline - l.Age(now, job)
		rest = min(rest, max(untilOverdue, Grant{Share: term.most}.Rest(worked)))
	}
	l.Rests(now.Add(rest), job)
	return rest
}

// Rests notes that the job was told to pause until then, which is no break.
func (l *Ledger) Rests(until time.Time, job Job) {
	if end := until.Add(breakAfter); end.After(l[job].until) {
		l[job].until = end
	}
}
