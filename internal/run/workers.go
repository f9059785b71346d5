package run

import "sync"

// Workers run functions on a bounded number of goroutines.
type Workers struct {
	slots chan struct{} // its capacity is the bound: one per running goroutine
	wg    sync.WaitGroup
}

// NewWorkers returns workers for so many functions at a time.
func NewWorkers(bound int) *Workers { return &Workers{slots: make(chan struct{}, bound)} }

// Run starts fn on its own goroutine, or reports that all are busy. It never
// blocks.
func (w *Workers) Run(fn func()) bool {
	select {
	case w.slots <- struct{}{}:
	default:
		return false
	}
	w.wg.Go(func() {
		defer func() { <-w.slots }()
		fn()
	})
	return true
}

// Wait returns when the last function has. Nobody may call Run any more.
func (w *Workers) Wait() { w.wg.Wait() }

// Each calls f for each of all, so many at a time, and waits.
func Each[T any](atOnce int, all []T, f func(T)) {
	if len(all) == 1 {
		f(all[0])
		return
	}
	var wg sync.WaitGroup
	next := make(chan T)
	for range min(atOnce, len(all)) {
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
