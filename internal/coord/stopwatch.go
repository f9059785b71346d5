package coord

import (
	"fmt"
	"time"
)

// An UpdateFuncTimer measures an Update's function, to tell whether it or the cluster caused a timeout.
type UpdateFuncTimer struct {
	began time.Time
	ran   time.Duration
	runs  int
}

// StartUpdateFuncTimer returns a timer for an Update that begins now.
func StartUpdateFuncTimer() UpdateFuncTimer { return UpdateFuncTimer{began: time.Now()} }

// RecordUpdateFuncRun records that the Update function ran from start until now.
func (s *UpdateFuncTimer) RecordUpdateFuncRun(start time.Time) {
	s.ran += time.Since(start)
	s.runs++
}

// ErrorIfFunctionWasSlow returns an error that blames the Update function for a timeout, if the function used over 80%
// of the time until the deadline. Otherwise it returns nil.
func (s *UpdateFuncTimer) ErrorIfFunctionWasSlow(deadline time.Time) error {
	if s.runs == 0 || s.ran <= deadline.Sub(s.began)*4/5 {
		return nil
	}
	return fmt.Errorf("its function took %v (runs: %d); keep it short, and do not let it write its own key",
		s.ran.Round(time.Millisecond), s.runs)
}
