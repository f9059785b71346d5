package rig

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

// maxProblems limits how many error messages are kept for display. All errors are counted.
const maxProblems = 10

// A requestStats counts the demo's requests and any violations of the store's guarantees.
type requestStats struct {
	// acked counts acknowledged writes, and read counts answered reads.
	acked, read atomic.Int64
	// lost counts the keys for which a read showed that an acknowledged write was lost. wrong counts the reads that
	// returned bytes that were never written.
	lost, wrong atomic.Int64
	// staleAtOne counts the reads at level One that returned an older version. That is allowed, because the replica
	// may be outside the write's quorum.
	staleAtOne atomic.Int64
	// errors counts unexpected failures. refused counts the requests that found no quorum with -play.
	errors, refused atomic.Int64
	// retries counts how often failed calls were sent again.
	retries atomic.Int64

	mu struct {
		sync.Mutex
		// problems holds the first maxProblems error messages.
		problems []string
	}
}

// passed reports whether there were no lost writes, wrong reads or unexpected failures.
func (s *requestStats) passed() bool {
	return s.lost.Load() == 0 && s.wrong.Load() == 0 && s.errors.Load() == 0
}

// verdict returns the final message for a demo that ended with err.
func (s *requestStats) verdict(err error) string {
	acked := formatCount(int(s.acked.Load()))
	switch {
	case !s.passed():
		return fmt.Sprintf("FAILED. Of %s acknowledged writes it lost %d; %d reads returned wrong bytes, and %d requests failed.",
			acked, s.lost.Load(), s.wrong.Load(), s.errors.Load())
	case errors.Is(err, errInterrupted):
		return "none, since the demo was interrupted before its last check. No loss was seen until then."
	case err != nil:
		return "FAILED. The demo did not finish; no loss was seen until then."
	}
	return fmt.Sprintf("PASSED. None of %s acknowledged writes was lost.", acked)
}

// addProblem keeps an error message for the summary.
func (s *requestStats) addProblem(problem string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.problems) < maxProblems {
		s.mu.problems = append(s.mu.problems, problem)
	}
}

func (s *requestStats) problems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.problems[:len(s.mu.problems):len(s.mu.problems)]
}
