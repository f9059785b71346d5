package main

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

// maxProblems bounds how many errors are kept to be shown; all are counted.
const maxProblems = 10

// A score counts what the promises are about.
type score struct {
	acked, read atomic.Int64 // writes acknowledged; reads answered
	// lost keys did not give their last acknowledged version to a read that had
	// to see it; wrong reads gave bytes that nobody wrote.
	lost, wrong atomic.Int64
	// staleAtOne reads at One gave an older version. They may: a quorum of owners
	// had acknowledged the newer one, and this was another owner.
	staleAtOne atomic.Int64
	// errors are requests that failed and should not have; refused are those that found no
	// quorum in a play.
	errors, refused atomic.Int64
	// retries counts the attempts after a call's first.
	retries atomic.Int64

	mu struct {
		sync.Mutex
		problems []string // the first ones
	}
}

// passed reports whether everything went as promised.
func (s *score) passed() bool {
	return s.lost.Load() == 0 && s.wrong.Load() == 0 && s.errors.Load() == 0
}

// verdict sums up a tour that ended with err.
func (s *score) verdict(err error) string {
	acked := formatCount(int(s.acked.Load()))
	switch {
	case !s.passed():
		return fmt.Sprintf("FAILED. Of %s acknowledged writes it lost %d; %d reads gave wrong bytes, and %d requests failed.",
			acked, s.lost.Load(), s.wrong.Load(), s.errors.Load())
	case errors.Is(err, errInterrupted):
		return "none, since the demo was interrupted before its last check. No loss was seen until then."
	case err != nil:
		return "FAILED. The demo did not get to its end; no loss was seen until then."
	}
	return fmt.Sprintf("PASSED. None of %s acknowledged writes was lost.", acked)
}

// addProblem keeps a problem's text.
func (s *score) addProblem(problem string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.problems) < maxProblems {
		s.mu.problems = append(s.mu.problems, problem)
	}
}

func (s *score) problems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.problems[:len(s.mu.problems):len(s.mu.problems)]
}
