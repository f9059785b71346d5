package base

import (
	"runtime"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestLockExcludes has holders yield, so that others run out of spins too.
func TestLockExcludes(t *testing.T) {
	const goroutines, turns = 4, 200
	var mu sync.Mutex
	var all sync.WaitGroup
	count := 0
	for range goroutines {
		all.Go(func() {
			for range turns {
				SpinThenLock(&mu)
				before := count
				runtime.Gosched()
				count = before + 1
				mu.Unlock()
			}
		})
	}
	all.Wait()
	require.Equal(t, goroutines*turns, count)
}
