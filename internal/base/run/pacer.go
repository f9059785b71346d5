package run

import "time"

// maxWorkBetweenPauses is roughly how long a Pacer lets work run without a pause.
const maxWorkBetweenPauses = 250 * time.Microsecond

// A Pacer splits background work into short bursts, and sleeps between them. Calling runtime.Gosched instead would
// neither let Go poll the network nor free the core for other threads.
type Pacer struct {
	pauseFor     func(worked time.Duration) time.Duration
	workingSince time.Time
	// Paused is the total time spent in pauses.
	Paused time.Duration
}

// NewPacer returns a Pacer that calls pauseFor after each burst of work to get the length of the pause.
func NewPacer(pauseFor func(worked time.Duration) time.Duration) *Pacer {
	return &Pacer{pauseFor: pauseFor, workingSince: time.Now()}
}

// MaybePause sleeps if the work has run long enough since the last pause. The caller must not hold a lock.
func (p *Pacer) MaybePause() {
	worked := time.Since(p.workingSince)
	if worked < maxWorkBetweenPauses {
		return
	}
	// Cap the time that counts as work. A much longer burst was probably blocked rather than using the CPU.
	if pause := p.pauseFor(min(worked, 2*maxWorkBetweenPauses)); pause > 0 {
		<-time.After(pause)
		p.Paused += time.Since(p.workingSince) - worked
	}
	p.workingSince = time.Now()
}
