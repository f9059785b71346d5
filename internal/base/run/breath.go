package run

import "time"

// maxWorkBetweenPauses is about how long a Breather lets work go on.
const maxWorkBetweenPauses = 250 * time.Microsecond

// A Breather cuts background work into short stretches, with pauses between them.
// Yielding does not do that: a goroutine that yields runs again before its processor has looked at
// the network, and its thread keeps the core.
type Breather struct {
	pauseFor     func(worked time.Duration) time.Duration
	workingSince time.Time
	// Paused is the sum of the pauses.
	Paused time.Duration
}

// NewBreather returns one that asks rest how long to pause after each stretch of work.
func NewBreather(pauseFor func(worked time.Duration) time.Duration) *Breather {
	return &Breather{pauseFor: pauseFor, workingSince: Now()}
}

// Breathe pauses if the work has gone on for long enough. The caller holds no lock.
func (b *Breather) Breathe() {
	worked := Since(b.workingSince)
	if worked < maxWorkBetweenPauses {
		return
	}
	if pause := b.pauseFor(min(worked, 2*maxWorkBetweenPauses)); pause > 0 { // what took longer was waiting for something
		<-time.After(pause)
		b.Paused += Since(b.workingSince) - worked
	}
	b.workingSince = Now()
}
