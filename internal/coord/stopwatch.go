package coord

import (
	"fmt"
	"time"

	"example.com/kvstore/internal/base/run"
)

// A Stopwatch tells whether an Update has lost its time in its function, and so not in the cluster.
type Stopwatch struct {
	began time.Time
	ran   time.Duration
	runs  int
}

// StartStopwatch is called when the Update begins.
func StartStopwatch() Stopwatch { return Stopwatch{began: run.Now()} }

// Ran notes a run of the function, which ends now.
func (s *Stopwatch) Ran(since time.Time) {
	s.ran += run.Since(since)
	s.runs++
}

// Blame gives the cause of a failure if the function has had nearly all the time until the deadline, and else nil.
// With more time left, it is the owners that have failed.
func (s *Stopwatch) Blame(deadline time.Time) error {
	if s.runs == 0 || s.ran <= deadline.Sub(s.began)*4/5 {
		return nil
	}
	return fmt.Errorf("its function took %v (runs: %d); keep it short, and do not let it write its own key", s.ran.Round(time.Millisecond), s.runs)
}
