package run

import "sync"

// Workers run functions on a bounded number of goroutines.
type Workers struct {
	// slots holds one element per running goroutine, so its capacity limits their number.
	slots chan struct{}
	// idleSlots provides additional slots that only RunWaiting uses.
	idleSlots chan struct{}

	// mu ensures that no function starts after Wait has begun.
	mu    sync.Mutex
	ended bool
	wg    sync.WaitGroup
}

const (
	// maxIdleRequests is the number of extra goroutines for requests that mostly wait. During a membership change, all
	// requests in flight may have to wait for the new epoch at once.
	maxIdleRequests = 4096
	// maxIdleRequestBytes is the size of the largest request that may use one of the maxIdleRequests extra slots.
	maxIdleRequestBytes = 4 << 10
)

// NewWorkers returns a Workers that runs up to limit functions concurrently.
func NewWorkers(limit int) *Workers {
	return &Workers{slots: make(chan struct{}, limit), idleSlots: make(chan struct{}, maxIdleRequests)}
}

// Run starts fn in a new goroutine. It returns false if the limit is reached or Wait has been called. It never
// blocks.
func (w *Workers) Run(fn func()) bool { return w.tryStart(w.slots, fn) }

// RunWaiting is like Run, for a request of the given size that will mostly wait, for example for a new epoch. Small
// requests use the maxIdleRequests extra slots first.
func (w *Workers) RunWaiting(requestBytes int, fn func()) bool {
	return (requestBytes <= maxIdleRequestBytes && w.tryStart(w.idleSlots, fn)) || w.Run(fn)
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

// Wait waits for all running functions and makes later calls to Run fail. Such calls can occur because the
// write-ahead log may still complete writes.
func (w *Workers) Wait() {
	w.mu.Lock()
	w.ended = true
	w.mu.Unlock()
	w.wg.Wait()
}

// ForEachParallel calls f for each element of all, on up to concurrency goroutines, and waits for the calls to
// finish.
func ForEachParallel[T any](concurrency int, all []T, f func(T)) {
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
