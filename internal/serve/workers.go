package serve

import "sync"

const (
	// maxWorkers leaves room beyond maxRunning for watches, and for refusals that have to wait.
	maxWorkers = 2 * maxRunning
	maxIdle    = 512
)

// workers run calls on goroutines that are used again, the latest first: a new one would spend
// much of a short call on growing its stack.
type workers struct {
	live sync.WaitGroup
	mu   struct {
		sync.Mutex
		count  int
		idle   []chan *call // capacity 1 each; closed by close
		closed bool
	}
}

// run never blocks. It reports false if all workers are busy.
func (w *workers) run(c *call) bool {
	w.mu.Lock()
	if n := len(w.mu.idle) - 1; n >= 0 {
		next := w.mu.idle[n]
		w.mu.idle = w.mu.idle[:n]
		w.mu.Unlock()
		next <- c
		return true
	}
	defer w.mu.Unlock()
	if w.mu.count == maxWorkers {
		return false
	}
	w.mu.count++
	next := make(chan *call, 1)
	next <- c
	w.live.Go(func() {
		for c := range next {
			if c.perform(); !w.rest(next) {
				return
			}
		}
	})
	return true
}

// rest reports whether a worker is to wait for another call.
func (w *workers) rest(next chan *call) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.closed || len(w.mu.idle) == maxIdle {
		w.mu.count--
		return false
	}
	w.mu.idle = append(w.mu.idle, next)
	return true
}

// close waits for all workers. Nobody may call run any more.
func (w *workers) close() {
	w.mu.Lock()
	for _, next := range w.mu.idle {
		close(next)
	}
	w.mu.idle, w.mu.closed = nil, true
	w.mu.Unlock()
	w.live.Wait()
}
