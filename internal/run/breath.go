package run

import "time"

// longestBreath is about how long a Breather lets work go on.
const longestBreath = 250 * time.Microsecond

// A Breather cuts background work into short stretches, with pauses between them.
// Yielding does not do that: a goroutine that yields runs again before its processor has looked at
// the network, and its thread keeps the core.
type Breather struct {
	share time.Duration
	busy  func() bool
	since time.Time
	// Paused is the sum of the pauses.
	Paused time.Duration
}

// NewBreather returns one that leaves the work one part in share of the time, while busy reports that
// callers are at work.
func NewBreather(share int, busy func() bool) *Breather {
	return &Breather{share: time.Duration(share), busy: busy, since: Now()}
}

// Breathe pauses if the work has gone on for long enough. The caller holds no lock.
func (b *Breather) Breathe() {
	worked := Since(b.since)
	if worked < longestBreath {
		return
	}
	if b.busy() {
		<-time.After((b.share - 1) * min(worked, 2*longestBreath)) // what took longer was waiting for something
		b.Paused += Since(b.since) - worked
	}
	b.since = Now()
}
