package run

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// noSweep is the value of Sweeper.skipped while no sweep is scheduled.
const noSweep = math.MaxInt64

// A Sweeper runs a function that checks all calls in flight, so that the calls need no timers of their own.
//
// It acts like a ticker that skips the ticks before the earliest deadline. Under light load, calls end long before
// that, and each needless tick would wake several threads. Once a sweep finds calls in flight, no tick is skipped
// until a sweep finds none. A deadline is thus noticed at most one interval late.
type Sweeper struct {
	interval time.Duration
	sweep    func() (callsRemain bool)
	// skipped is the duration of the ticks that are being skipped. The next sweep starts within skipped+interval,
	// so most calls can tell that it is early enough without reading the clock. Writers must hold mu.
	skipped atomic.Int64
	sweeps  sync.WaitGroup

	mu struct {
		sync.Mutex
		timer            *time.Timer
		next             time.Time // zero while no sweep is scheduled
		running, stopped bool
	}
}

// NewSweeper returns an idle Sweeper. Calls of sweep never overlap.
func NewSweeper(interval time.Duration, sweep func() (callsRemain bool)) *Sweeper {
	s := &Sweeper{interval: interval, sweep: sweep}
	s.skipped.Store(noSweep)
	s.mu.timer = time.AfterFunc(time.Hour, s.runSweep)
	s.mu.timer.Stop()
	return s
}

// IsTicking reports whether a sweep will start within one interval, which makes Schedule unnecessary.
func (s *Sweeper) IsTicking() bool { return s.skipped.Load() == 0 }

// Schedule ensures that a sweep starts no later than the first tick after dueIn. The call that needs the sweep must
// already be visible to the sweep function.
func (s *Sweeper) Schedule(dueIn time.Duration) {
	if int64(dueIn) < s.skipped.Load() {
		s.scheduleEarlier(max(dueIn, 0).Truncate(s.interval), s.interval)
	}
}

// TickFromStartOf schedules the next sweep as if the ticks had begun with a call of the given age. The moment at which
// that call times out then does not depend on calls that ended before it.
func (s *Sweeper) TickFromStartOf(age time.Duration) { s.scheduleEarlier(0, s.interval-age%s.interval) }

func (s *Sweeper) scheduleEarlier(skipped, untilTick time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.skipped.Store(min(s.skipped.Load(), int64(skipped)))
	next := time.Now().Add(skipped + untilTick)
	if s.mu.next.IsZero() || next.Before(s.mu.next) {
		s.mu.next = next
		s.setTimerLocked()
	}
}

func (s *Sweeper) setTimerLocked() {
	if !s.mu.next.IsZero() && !s.mu.running && !s.mu.stopped {
		// A timer that is already due crashes the race detector under synctest (go.dev/issue/78156).
		s.mu.timer.Reset(max(time.Until(s.mu.next), time.Nanosecond))
	}
}

func (s *Sweeper) runSweep() {
	began := s.beginSweep()
	if !began {
		return
	}
	defer s.sweeps.Done()
	callsRemain := s.sweep()
	if callsRemain {
		s.Schedule(0)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.running = false
	s.setTimerLocked()
}

// beginSweep reports whether a sweep may start. It clears the schedule before the sweep looks for calls, so that a
// concurrent call is either seen by this sweep or schedules another.
func (s *Sweeper) beginSweep() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.running || s.mu.stopped {
		return false
	}
	s.mu.running = true
	s.mu.next = time.Time{}
	s.skipped.Store(noSweep)
	s.sweeps.Add(1)
	return true
}

// Stop prevents further sweeps, and waits for a running one. It may be called more than once.
func (s *Sweeper) Stop() {
	s.mu.Lock()
	s.mu.stopped = true
	s.mu.timer.Stop()
	s.mu.Unlock()
	s.sweeps.Wait()
}
