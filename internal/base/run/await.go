package run

import (
	"sync"
	"time"
)

// Await is silent for Quietly, and then reports every awaitEvery.
const (
	Quietly    = 5 * time.Second
	awaitEvery = time.Minute
)

// Await calls wait, and calls say now and then while that takes long.
func Await(wait, say func()) {
	done := make(chan struct{})
	var saying sync.WaitGroup
	saying.Go(func() {
		timer := time.NewTimer(Quietly)
		defer timer.Stop()
		for {
			select {
			case <-done:
				return
			case <-timer.C:
				say()
				timer.Reset(awaitEvery)
			}
		}
	})
	wait()
	close(done)
	saying.Wait()
}
