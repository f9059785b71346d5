package run

import "time"

// longestBreath is about how long a Breather lets work go on.
const longestBreath = 250 * time.Microsecond

// A Breather cuts background work into short stretches, with pauses between them.
// Yielding does not do that: a goroutine that yields runs again before its processor has looked at
// the network, and its thread keeps the core.
type Breather struct {
	rest  func(worked time.Duration) time.Duration
	since time.Time
	// Paused is the sum of the pauses.
	Paused time.Duration
}

// NewBreather returns one that asks rest how long to pause after each stretch of work.
func NewBreather(rest func(worked time.Duration) time.Duration) *Breather {
	return &Breather{rest: rest, since: Now()}
}

// Breathe pauses if the work has gone on for long enough. The caller holds no lock.
func (b *Breather) Breathe() {
	worked := Since(b.since)
	if worked < longestBreath {
		return
	}
	if rest := b.rest(min(worked, 2*longestBreath)); rest > 0 { // what took longer was waiting for something
		<-time.After(rest)
		b.Paused += Since(b.since) - worked
	}
	b.since = Now()
}
