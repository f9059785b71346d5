package admin

import (
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
)

// A shared is a result that all open pages use, so that ten of them ask the members no more often
// than two. The zero value works.
type shared[T any] struct {
	making sync.Mutex // held while a result is made

	mu    sync.Mutex
	value T
	err   error
	made  time.Time
}

// get gives a result that was made at most maxAge before the call, or makes one.
func (s *shared[T]) get(maxAge time.Duration, make func() (T, error)) (T, error) {
	oldest := run.Now().Add(-maxAge)
	s.making.Lock()
	defer s.making.Unlock()
	if s.made.Before(oldest) {
		value, err := make()
		s.mu.Lock()
		s.value, s.err, s.made = value, err, run.Now()
		s.mu.Unlock()
	}
	return s.value, s.err
}

// peek gives the latest result, or the zero value if it is older than maxAge. It never waits.
func (s *shared[T]) peek(maxAge time.Duration) (value T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if run.Since(s.made) > maxAge {
		return value
	}
	return s.value
}
