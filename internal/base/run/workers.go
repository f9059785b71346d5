package run

import "sync"

// Workers run functions on a bounded number of goroutines.
type Workers struct {
	slots   chan struct{} // its capacity is the bound: one per running goroutine
	waiting chan struct{} // likewise, for RunWaiting

	mu    sync.Mutex // orders the start of a function with Wait
	ended bool
	wg    sync.WaitGroup
}

// All requests in flight may have to wait for an epoch at the same moment. There is room for
// maxWaiting of them beyond the bound, of up to maxWaitingRequestBytes each.
const maxWaiting, maxWaitingRequestBytes = 4096, 4 << 10

// NewWorkers returns workers for so many functions at a time.
func NewWorkers(limit int) *Workers {
	return &Workers{slots: make(chan struct{}, limit), waiting: make(chan struct{}, maxWaiting)}
}

// Run starts fn on its own goroutine, or reports that all are busy or that Wait was called. It never
// blocks.
func (w *Workers) Run(fn func()) bool { return w.tryStart(w.slots, fn) }

// RunWaiting is Run for a request of some bytes that has to wait for an epoch.
func (w *Workers) RunWaiting(bytes int, fn func()) bool {
	return (bytes <= maxWaitingRequestBytes && w.tryStart(w.waiting, fn)) || w.Run(fn)
}

func (w *Workers) tryStart(slots chan struct{}, fn func()) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ended {
		return false
	}
	select {
	case slots <- struct{}{}:
	default:
		return false
	}
	w.wg.Go(func() {
		defer func() { <-slots }()
		fn()
	})
	return true
}

// Wait returns when the last function has. Run refuses from now on, since the log may still answer writes.
func (w *Workers) Wait() {
	w.mu.Lock()
	w.ended = true
	w.mu.Unlock()
	w.wg.Wait()
}

// Each calls f for each of all, so many at a time, and waits.
func Each[T any](concurrency int, all []T, f func(T)) {
	if len(all) == 1 {
		f(all[0])
		return
	}
	var wg sync.WaitGroup
	next := make(chan T)
	for range min(concurrency, len(all)) {
		wg.Go(func() {
			for x := range next {
				f(x)
			}
		})
	}
	for _, x := range all {
		next <- x
	}
	close(next)
	wg.Wait()
}
